# Runs the site of ../tilt on the cluster of `kontiki start`: `skaffold dev --port-forward`, then open http://localhost:8000/.
apiVersion: skaffold/v4beta6
kind: Config
build:
  # Pods use the images of the local Docker Engine. Skaffold would push, because it does not know the context to be local.
  local: {push: false}
  artifacts:
  - image: tilt-example
    context: ../tilt
    sync:
      manual:
      - {src: "site/**", dest: /}
manifests:
  rawYaml: [../tilt/app.yaml]
deploy:
  kubeContext: kontiki
  kubectl: {}
portForward:
- {resourceType: deployment, resourceName: tilt-example, port: 8080, localPort: 8000}
