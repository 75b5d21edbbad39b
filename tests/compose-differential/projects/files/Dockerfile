ARG BASE
FROM $BASE
# A new volume gets these files and their owner.
RUN mkdir /public && echo from-the-image >/public/seed && chown -R app /public
COPY app /app
