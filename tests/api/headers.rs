//! The limits on a request's headers, which are the same over HTTP/1.1 and HTTP/2.

use anyhow::Result;
use kontiki_base::limits::REQUEST_HEADERS;

use crate::client::{RawClient, Reply};
use crate::server::TestServer;

const SELF_REVIEWS: &str = "/apis/authentication.k8s.io/v1/selfsubjectreviews";

/// Asks who the client is, over HTTP/1.1 and over HTTP/2.
async fn review(client: &RawClient, headers: &[(&str, &str)]) -> Result<[Reply; 2]> {
    let mut headers = headers.to_vec();
    headers.push(("content-type", "application/json"));
    let over_http1 = client.send("POST", SELF_REVIEWS, &headers, "{}").await?;
    let request = client.request("POST", SELF_REVIEWS, &headers, "{}".into())?;
    let mut connection = client.http2().await?;
    connection.ready().await?;
    let over_http2 = Reply::read(connection.send_request(request).await?).await?;
    Ok([over_http1, over_http2])
}

async fn review_with_groups(client: &RawClient, n_groups: usize) -> Result<[Reply; 2]> {
    let groups: Vec<String> =
        (0..n_groups).map(|idx| format!("CN=team-{idx},OU=Groups,DC=example,DC=com")).collect();
    let mut headers = vec![("impersonate-user", "anna"), ("impersonate-group", "system:masters")];
    headers.extend(groups.iter().map(|group| ("impersonate-group", group.as_str())));
    review(client, &headers).await
}

#[tokio::test]
async fn user_in_thousands_of_groups_can_be_impersonated() -> Result<()> {
    let server = TestServer::start(|_| {}).await;
    for n_groups in [150, 2000] {
        for reply in review_with_groups(server.admin(), n_groups).await? {
            let review = reply.json()?;
            let groups = review["status"]["userInfo"]["groups"].as_array().unwrap();
            // The other two are `system:masters` and `system:authenticated`.
            assert_eq!(groups.len(), n_groups + 2);
        }
    }
    let [_, over_http2] = review_with_groups(server.admin(), REQUEST_HEADERS).await?;
    over_http2.expect_code(&[431])?;
    assert_eq!(over_http2.text(), format!("the request has more than {REQUEST_HEADERS} headers\n"));
    let groups = "impersonate-group: a\r\n".repeat(REQUEST_HEADERS);
    let request = format!("GET /api HTTP/1.1\r\nhost: x\r\n{groups}\r\n");
    let over_http1 = server.admin().raw(&[request.as_bytes()]).await?;
    assert!(over_http1.starts_with("HTTP/1.1 431 "), "{over_http1}");
    Ok(())
}

/// An OIDC token lists the user's groups, and may have 128 KiB.
#[tokio::test]
async fn large_token_reaches_authentication() -> Result<()> {
    let server = TestServer::start(|_| {}).await;
    let client = server.bearer(&"x".repeat(128 * 1024));
    for reply in review(&client, &[]).await? {
        reply.expect_error(401, "Unauthorized", "")?;
    }
    Ok(())
}
