ARG BASE
FROM $BASE
# A new volume gets the owner of this folder.
RUN mkdir /database && chown app /database
COPY app /app
