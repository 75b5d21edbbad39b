#!/usr/bin/env bash
# Vault admits a ServiceAccount's token by the issuer's keys, and by a TokenReview.
set -euo pipefail
# shellcheck source=tests/programs/cluster.sh
. "$(dirname "$0")/cluster.sh"

export VAULT_ADDR=http://127.0.0.1:8200 VAULT_TOKEN=root
vault server -dev -dev-root-token-id root >vault.log 2>&1 &
eventually_or_logs vault auth enable jwt
kubectl create serviceaccount app
token=$(kubectl create token app --audience vault)

configure=(vault write auth/jwt/config jwks_url="$SERVER/openid/v1/jwks" jwks_ca_pem=@"$CA_FILE" jwt_supported_algs=ES256)
! "${configure[@]}" 2>/dev/null || die "Vault got the keys without a binding"
kubectl create clusterrolebinding issuer-discovery --clusterrole system:service-account-issuer-discovery --group system:unauthenticated
"${configure[@]}"
vault write auth/jwt/role/app role_type=jwt user_claim=sub bound_audiences=vault bound_subject=system:serviceaccount:default:app
vault write auth/jwt/login role=app jwt="$token" >/dev/null

kubectl create serviceaccount vault
kubectl create clusterrolebinding vault --clusterrole system:auth-delegator --serviceaccount default:vault
vault auth enable kubernetes
vault write auth/kubernetes/config kubernetes_host="$SERVER" kubernetes_ca_cert=@"$CA_FILE" token_reviewer_jwt="$(kubectl create token vault)"
vault write auth/kubernetes/role/app bound_service_account_names=app bound_service_account_namespaces=default audience=vault
vault write auth/kubernetes/login role=app jwt="$token" >/dev/null
kubectl delete serviceaccount app
! vault write auth/kubernetes/login role=app jwt="$token" >/dev/null 2>&1 || die "the token of a deleted account was admitted"
