//! The two spellings of an image's name: containerd's full one and Docker's familiar one. Names are
//! not validated here, because the runtimes do that.

pub const DOCKER_HUB: &str = "docker.io";

pub struct Name<'a> {
    pub registry: &'a str,
    /// The path in the registry, with `library/` for Docker Hub's official images.
    pub path: String,
    pub tag: &'a str,
    /// A digest makes the tag irrelevant.
    pub digest: Option<&'a str>,
}

impl<'a> Name<'a> {
    pub fn parse(reference: &'a str) -> Self {
        let (name, digest) = match reference.split_once('@') {
            Some((name, digest)) => (name, Some(digest)),
            None => (reference, None),
        };
        let (registry, rest) = match name.split_once('/') {
            Some(("index.docker.io", rest)) => (DOCKER_HUB, rest),
            Some((first, rest)) if is_registry(first) => (first, rest),
            _ => (DOCKER_HUB, name),
        };
        let (path, tag) = rest.split_once(':').unwrap_or((rest, "latest"));
        let folder = if registry == DOCKER_HUB && !path.contains('/') { "library/" } else { "" };
        Self { registry, path: format!("{folder}{path}"), tag, digest }
    }

    /// Such as `docker.io/library/busybox:latest`.
    pub fn full(&self) -> String {
        self.in_repository(&format!("{}/{}", self.registry, self.path))
    }

    /// Such as `busybox:latest`.
    pub fn familiar(&self) -> String {
        if self.registry != DOCKER_HUB {
            return self.full();
        }
        match self.path.split_once('/') {
            Some(("library", official)) if !official.contains('/') => self.in_repository(official),
            Some((first, _)) if !is_registry(first) => self.in_repository(&self.path),
            _ => self.full(),
        }
    }

    /// The same tag or digest in another repository.
    pub fn in_repository(&self, repository: &str) -> String {
        match self.digest {
            Some(digest) => format!("{repository}@{digest}"),
            None => format!("{repository}:{}", self.tag),
        }
    }
}

fn is_registry(first: &str) -> bool {
    first == "localhost" || first.contains(|c: char| c == '.' || c == ':' || c.is_ascii_uppercase())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn both_spellings_name_the_same_image() {
        for (written, full, familiar) in [
            ("busybox", "docker.io/library/busybox:latest", "busybox:latest"),
            ("index.docker.io/team/app:2", "docker.io/team/app:2", "team/app:2"),
            ("library/a/b:1", "docker.io/library/a/b:1", "library/a/b:1"),
            ("docker.io/a.b/c:1", "docker.io/a.b/c:1", "docker.io/a.b/c:1"),
            ("host:5000/app", "host:5000/app:latest", "host:5000/app:latest"),
            ("app:1@sha256:ab", "docker.io/library/app@sha256:ab", "app@sha256:ab"),
        ] {
            let name = Name::parse(written);
            assert_eq!((&*name.full(), &*name.familiar()), (full, familiar));
            assert_eq!(Name::parse(familiar).full(), full);
        }
    }
}
