FROM busybox
COPY site /site
CMD ["httpd", "-f", "-p", "8080", "-h", "/site"]
