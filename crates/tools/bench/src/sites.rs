//! Sites: Ingresses, each with a host name and a TLS Secret. Each object is returned with the path
//! of its collection.

use std::sync::Arc;

use anyhow::Result;
use kontiki_pki::{Authority, Subject};
use serde_json::{Value, json};

use crate::load::{self, json_bytes};
use crate::params::BenchParams;
use crate::workloads::Workloads;

fn name(idx: usize) -> String {
    format!("site-{idx}")
}

fn host(idx: usize) -> String {
    format!("site-{idx}.test")
}

pub fn secret(namespace: &str, idx: usize, chain: &str, key: &str) -> (String, Value) {
    let secret = json!({
        "metadata": { "name": name(idx) }, "type": "kubernetes.io/tls",
        "stringData": { "tls.crt": chain, "tls.key": key },
    });
    (format!("/api/v1/namespaces/{namespace}/secrets"), secret)
}

/// An Ingress that sends all requests to the Service with the index `service`.
pub fn ingress(namespace: &str, idx: usize, service: usize) -> (String, Value) {
    let service = format!("service-{service}");
    let backend = json!({ "service": { "name": service, "port": { "number": 80 } } });
    let paths = json!([{ "path": "/", "pathType": "Prefix", "backend": backend }]);
    let ingress = json!({
        "metadata": { "name": name(idx) },
        "spec": {
            "tls": [{ "hosts": [host(idx)], "secretName": name(idx) }],
            "rules": [{ "host": host(idx), "http": { "paths": paths } }],
        },
    });
    (format!("/apis/networking.k8s.io/v1/namespaces/{namespace}/ingresses"), ingress)
}

/// Creates sites for Services that are spread over all namespaces. Each has a valid certificate
/// with its own key, so that compression gains no more than it would with real ones.
pub async fn create_with_certificates(
    load: &BenchParams,
    workloads: &Workloads,
    n_sites: usize,
) -> Result<()> {
    let authority = Authority::generate("Benchmark CA")?;
    let mut secrets = Vec::new();
    let mut ingresses = Vec::new();
    for idx in 0..n_sites {
        let service = idx * workloads.n_services / n_sites;
        let namespace = workloads.namespace(service % workloads.n_apps);
        let subject =
            Subject { name: host(idx), hosts: vec![host(idx)], server: true, ..Subject::default() };
        let pair = authority.issue(&subject)?;
        secrets.push(secret(&namespace, idx, &pair.cert_pem, &pair.key_pem));
        ingresses.push(ingress(&namespace, idx, service));
    }
    for objects in [secrets, ingresses] {
        let request = move |idx: usize| {
            let (path, object) = &objects[idx];
            ("POST", path.clone(), json_bytes(object))
        };
        load::fill(load, 0..n_sites, Arc::new(request)).await?;
    }
    Ok(())
}
