//! Finds the release's image if this command runs in a container of it, so that nodes can use the
//! same image.

use anyhow::Result;
use kontiki_local_engine::own_container::RELEASE_IMAGE;
pub use kontiki_local_engine::own_container::{engine_path, find, is_in_release_image};
use kontiki_runtime::docker::{Docker, SystemDetails};

/// The id of the release's image, if this process runs in it and the engine has it.
pub(super) async fn release_image(engine: &Docker) -> Result<Option<String>> {
    if !is_in_release_image() {
        return Ok(None);
    }
    // A container that has joined the network of another one finds that one.
    let has_variable = |it: &SystemDetails| it.env.contains(&format!("{RELEASE_IMAGE}=1"));
    Ok(find(engine).await?.filter(has_variable).map(|it| it.image_id))
}
