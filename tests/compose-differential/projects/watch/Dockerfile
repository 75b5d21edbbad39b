ARG BASE
FROM $BASE
COPY site /site
COPY settings /settings
COPY app /app
