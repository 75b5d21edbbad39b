# KONTIKI_ADDRESS is the URL of a release's files.
FROM debian:13
ARG KONTIKI_ADDRESS
RUN apt-get update && apt-get install -y ca-certificates curl docker-buildx docker-cli git kubectl nftables
RUN curl -fsSL -o /tmp/install.sh "$KONTIKI_ADDRESS/install.sh" && sh /tmp/install.sh "$KONTIKI_ADDRESS"
