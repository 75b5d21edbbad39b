# Tests an application on a temporary cluster, with Docker in Docker. Save it as .gitlab-ci.yml, and set the project's variable
# KONTIKI_ADDRESS to the URL of a release's files. The runner must allow privileged services, and share /certs/client with them.
test:
  image: debian:13
  services: ["docker:28-dind"]
  variables:
    DOCKER_HOST: tcp://docker:2376
    DOCKER_TLS_CERTDIR: /certs
    DOCKER_TLS_VERIFY: "1"
    DOCKER_CERT_PATH: /certs/client
  before_script:
    - apt-get update && apt-get install -y ca-certificates curl docker-buildx docker-cli kubectl nftables
    - curl -fsSL -o /tmp/install.sh "$KONTIKI_ADDRESS/install.sh" && sh /tmp/install.sh "$KONTIKI_ADDRESS"
    - kontiki start --servers 1
  # The cluster ends with the job's container and its service.
  script:
    - docker build -t myapp:test .
    - kubectl create deployment myapp --image=myapp:test
    - kubectl expose deployment myapp --type=LoadBalancer --port=8080
    - kubectl rollout status deployment/myapp --timeout=2m || { kontiki explain deployment/myapp; exit 1; }
    - curl --fail --retry 30 --retry-delay 1 --retry-all-errors http://localhost:8080/
