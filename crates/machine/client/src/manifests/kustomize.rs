//! Builds a kustomization by running kubectl or kustomize, so that the result is exactly theirs.

use std::io::ErrorKind;
use std::path::Path;
use std::process::Command;

use anyhow::{Context, Result, bail};

/// Programs and their subcommands. kubectl comes first, because `kubectl apply -k` uses the version
/// that is built into it.
const BUILDERS: [(&str, &str); 2] = [("kubectl", "kustomize"), ("kustomize", "build")];

/// The objects of a kustomization as YAML.
pub(super) fn build(dir: &Path, warnings: &mut Vec<String>) -> Result<Vec<u8>> {
    build_with(&BUILDERS, dir, warnings)
}

fn build_with(
    builders: &[(&str, &str)],
    dir: &Path,
    warnings: &mut Vec<String>,
) -> Result<Vec<u8>> {
    for (program, subcommand) in builders {
        let output = match Command::new(program).args([subcommand, "--"]).arg(dir).output() {
            Err(error) if error.kind() == ErrorKind::NotFound => continue,
            output => output.with_context(|| format!("cannot run {program}"))?,
        };
        let messages = String::from_utf8_lossy(&output.stderr);
        if !output.status.success() {
            let dir = dir.display();
            let messages = messages.trim();
            bail!("`{program} {subcommand} {dir}` failed: {messages}");
        }
        warnings.extend(messages.lines().map(|it| it.trim_start_matches("# Warning: ").to_owned()));
        return Ok(output.stdout);
    }
    bail!("-k needs kubectl or kustomize, and neither is in PATH. Install one of them.")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn first_program_that_exists_decides() {
        let build =
            |builders: &[(&str, &str)]| build_with(builders, Path::new("app"), &mut Vec::new());
        let missing = ("/nonexistent/kubectl", "kustomize");
        assert_eq!(build(&[missing, ("echo", "build")]).unwrap(), b"build -- app\n");
        let error = build(&[("false", "build"), ("echo", "build")]).unwrap_err();
        assert!(error.to_string().starts_with("`false build app` failed"));
        let error = build(&[missing]).unwrap_err();
        assert!(error.to_string().contains("neither is in PATH"));
    }
}
