# Tests an application on a temporary cluster. Save it in .github/workflows/, and set the repository's variable KONTIKI_ADDRESS to
# the URL of a release's files.
name: test
on: [push, pull_request]
permissions:
  contents: read
jobs:
  test:
    runs-on: ubuntu-24.04
    timeout-minutes: 20
    steps:
      - uses: actions/checkout@v4
      - name: Start a cluster
        env:
          KONTIKI_ADDRESS: ${{ vars.KONTIKI_ADDRESS }}
        run: |
          sudo apt-get update && sudo apt-get install -y nftables
          curl -fsSL -o "$RUNNER_TEMP/install.sh" "$KONTIKI_ADDRESS/install.sh"
          sudo sh "$RUNNER_TEMP/install.sh" "$KONTIKI_ADDRESS"
          kontiki start --servers 1
      - name: Deploy and test
        run: |
          docker build -t myapp:test .
          kubectl create deployment myapp --image=myapp:test
          kubectl expose deployment myapp --type=LoadBalancer --port=8080
          kubectl rollout status deployment/myapp --timeout=2m
          curl --fail --retry 30 --retry-delay 1 --retry-all-errors http://localhost:8080/
      - name: Collect diagnostics
        if: failure()
        run: |
          kontiki explain deployment/myapp || true
          kontiki debug --data-dir ~/.kontiki
      - uses: actions/upload-artifact@v4
        if: failure()
        with:
          name: kontiki-debug
          path: kontiki-debug.tar.gz
