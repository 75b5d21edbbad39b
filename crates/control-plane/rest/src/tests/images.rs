//! Tests that the handler of `/images` gets the body as a stream, without the limits of other
//! requests.

use std::time::Duration;

use futures::{StreamExt as _, stream};

use super::*;
use crate::AuthorizingHandler;

#[tokio::test(start_paused = true)]
async fn upload_of_an_image_has_no_limit_on_time_or_size() {
    let count: AuthorizingHandler<Body> = Box::new(|context, request| {
        Box::pin(async move {
            let size_bytes = request.into_body().collect().await.unwrap().to_bytes().len();
            Ok(json!([context.user.name, size_bytes]).to_string())
        })
    });
    let options = RestOptions { images: Some(count), ..RestOptions::default() };
    let client = Client(router(testing::server().await, options));
    let chunks = stream::iter(0..4).then(|_| async {
        tokio::time::sleep(Duration::from_secs(50)).await;
        Ok::<_, std::io::Error>(vec![0_u8; 1 << 20])
    });
    let request = as_jane("PUT", "/images/shop/web/id").body(Body::from_stream(chunks)).unwrap();
    assert_eq!(client.send(request).await.json(), json!(["jane", 4 << 20]));
}
