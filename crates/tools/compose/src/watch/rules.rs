//! Parses the rules in `develop.watch`. A rule decides which local paths it matches, and where they
//! are synced to in the container.

use std::path::{Path, PathBuf};

use anyhow::{Context, Result, bail, ensure};
use kontiki_client::json::{items, text};
use serde_json::Value;

use super::patterns::Patterns;
use crate::exec;
use crate::load::clean_path;
use crate::mapping::{Mapping, Warnings};

/// Git's data, and the temporary files of JetBrains' IDEs, Emacs, Vim, Kate and Go.
const ALWAYS_IGNORED: &str = ".git .idea *___jb_old___ *___jb_tmp___ .#* #*# 4913 *~ .*.sw[nopx] \
                              .*.kate-swp *-go-tmp-umask";

/// What happens after the files of a rule have been synced, if it syncs any.
pub enum Action {
    Sync,
    Rebuild,
    Restart,
    Exec(exec::Options),
}

pub struct Rule {
    pub service: String,
    pub action: Action,
    /// A file or a directory of this machine.
    pub path: PathBuf,
    pub syncs_initially: bool,
    /// The counterpart of `path` in the container, if files are synced.
    target: Option<PathBuf>,
    include: Patterns,
    ignore: [Patterns; 3],
    /// The sources of the service's bind mounts. Syncing them would overwrite the originals.
    mounted: Vec<PathBuf>,
    /// The root directory and the mount points of the container. They and their parent directories
    /// are never synced, because deleting one would delete data that did not come from this
    /// machine.
    mount_points: Vec<PathBuf>,
}

impl Rule {
    pub fn matches(&self, path: &Path) -> bool {
        path.starts_with(&self.path)
            && (self.include.is_empty() || self.include.matches(path))
            && !self.ignore.iter().any(|it| it.matches(path))
    }

    /// Whether anything below a directory can match.
    pub fn needs(&self, directory: &Path) -> bool {
        self.path.starts_with(directory)
            || directory.starts_with(&self.path)
                && !self.ignore.iter().any(|it| it.matches_all_in(directory))
    }

    pub fn syncs(&self) -> bool {
        self.target.is_some()
    }

    /// The path in the container that a matching path is synced to, if it is synced.
    pub fn target_of(&self, path: &Path) -> Option<PathBuf> {
        let target = clean_path(&self.target.as_ref()?.join(path.strip_prefix(&self.path).ok()?));
        let is_mounted = self.mounted.iter().any(|source| path.starts_with(source));
        let has_mount = self.mount_points.iter().any(|it| it.starts_with(&target));
        (!is_mounted && !has_mount).then_some(target)
    }
}

/// A path without symbolic links, as far as it exists.
fn real(path: &str) -> PathBuf {
    let path = Path::new(path);
    let resolved = path.ancestors().find_map(|ancestor| {
        Some(ancestor.canonicalize().ok()?.join(path.strip_prefix(ancestor).ok()?))
    });
    clean_path(resolved.as_deref().unwrap_or(path))
}

pub fn of_service(name: &str, service: &Value, warnings: &Warnings) -> Result<Vec<Rule>> {
    let mut develop =
        Mapping::new(format!("services.{name}.develop"), service["develop"].clone(), warnings)?;
    let mut rules = Vec::new();
    for keys in develop.mappings("watch")? {
        rules.extend(parse(name, service, keys).with_context(|| develop.path("watch"))?);
    }
    Ok(rules)
}

fn parse(name: &str, service: &Value, mut keys: Mapping<'_>) -> Result<Option<Rule>> {
    let path = real(&keys.text("path")?.context("path is missing")?);
    let kind = keys.text("action")?.unwrap_or_default();
    let build = &service["build"];
    let action = match kind.as_str() {
        "sync" => Action::Sync,
        "restart" | "sync+restart" => Action::Restart,
        "sync+exec" => Action::Exec(hook(keys.nested("exec")?)?),
        "rebuild" if build.is_null() => bail!("the action rebuild needs a `build` section"),
        "rebuild" => Action::Rebuild,
        other => bail!("unknown action {other:?}"),
    };
    let binds = items(&service["volumes"]).iter().filter(|it| it["type"] == "bind");
    let mounted: Vec<PathBuf> = binds.map(|it| real(text(&it["source"]))).collect();
    if kind == "sync" && mounted.iter().any(|source| path.starts_with(source)) {
        keys.note("path", format!("{} is not watched, because it is mounted", path.display()));
        return Ok(None);
    }
    // As with Compose, a relative target starts at the root.
    let target = keys.text("target")?.map(|target| Path::new("/").join(target));
    let mut patterns = |key: &str| -> Result<Patterns> {
        Patterns::new(&path, keys.strings(key)?.iter().map(String::as_str))
    };
    let include = patterns("include")?;
    let ignore = patterns("ignore")?;
    let of_build = match text(&build["context"]) {
        context if context.starts_with('/') => {
            Patterns::of_build(&real(context), text(&build["dockerfile"]))?
        }
        _ => Patterns::default(),
    };
    let always: Vec<String> =
        ALWAYS_IGNORED.split_whitespace().map(|name| format!("**/{name}")).collect();
    let always = Patterns::new(&path, always.iter().map(String::as_str))?;
    let targets = items(&service["volumes"]).iter().map(|it| text(&it["target"]));
    Ok(Some(Rule {
        service: name.to_owned(),
        action,
        syncs_initially: keys.flag("initial_sync")? || keys.flag("x-initialSync")?,
        target: if kind.starts_with("sync") { target } else { None },
        include,
        ignore: [always, of_build, ignore],
        mounted,
        mount_points: targets.chain(["/"]).map(PathBuf::from).collect(),
        path,
    }))
}

fn hook(mut keys: Mapping<'_>) -> Result<exec::Options> {
    let command = keys.strings("command")?;
    ensure!(!command.is_empty(), "the action sync+exec needs `exec.command`");
    if keys.flag("privileged")? {
        keys.note("privileged", "this is ignored: the command has the privileges of the container");
    }
    let env = keys.pairs("environment")?;
    Ok(exec::Options {
        command,
        env: env.iter().map(|(name, value)| format!("{name}={value}")).collect(),
        workdir: keys.text("working_dir")?,
        user: keys.text("user")?,
        ..exec::Options::default()
    })
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn rules_select_paths_and_map_them_into_the_container() {
        let service = json!({
            "volumes": [{"type": "bind", "source": "/nonexistent/app/data", "target": "/app/data"}],
            "develop": {"watch": [
                {"action": "sync", "path": "/nonexistent/app", "target": "/app", "ignore": ["deps/"]},
                {"action": "sync+restart", "path": "/nonexistent/a.conf", "target": "/etc/b.conf"},
                {"action": "restart", "path": "/nonexistent/app", "include": ["*.go"]},
                {"action": "sync", "path": "/nonexistent/app/data", "target": "/app/data"},
            ]},
        });
        let warnings = Warnings::default();
        let rules = of_service("web", &service, &warnings).unwrap();
        assert!(warnings.into_vec()[0].ends_with("is not watched, because it is mounted"));
        let outcome = |path: &str| {
            let path = Path::new("/nonexistent").join(path);
            let matching = rules.iter().filter(|it| it.matches(&path));
            let targets = matching.map(|it| it.target_of(&path).unwrap_or_else(|| "-".into()));
            targets.map(|it| it.display().to_string()).collect::<Vec<_>>().join(" ")
        };
        assert_eq!(outcome("app/a.go"), "/app/a.go -");
        assert_eq!(outcome("app/x/a.go"), "/app/x/a.go");
        assert_eq!(outcome("a.conf"), "/etc/b.conf");
        assert_eq!(outcome("app/data/a"), "-");
        assert_eq!(outcome("app"), "-");
        for ignored in ["apple", "app/deps/a", "app/.git/HEAD", "app/x/.a.swp", "app/a~"] {
            assert_eq!(outcome(ignored), "", "{ignored}");
        }
        assert!(!rules[0].needs(Path::new("/nonexistent/app/deps")));
    }

    /// Each input has a rule's path, its target, a changed path, and patterns, one on each line.
    #[test]
    fn arbitrary_rules_find_all_their_paths_and_spare_mounts() {
        let corpus = [
            "app\n/app\napp/src/a.go\ndeps/\n*.md\n!README.md",
            "app\nsrv/../srv\napp/out/keep/a\n./out\n!out/keep",
            "app\n/\napp/x/y/a.log\n**.log\n{a,b}\n[a-c]?\n!**/y",
            "app\n/app\napp/data/a\n/nonexistent/app/tmp",
            "a.conf\n/app/data\na.conf",
        ];
        let tokens = [
            "\n", "/", "..", "*", "**", "?", "!", "[", "]", "[!", "{", "}", "\\", "app", "data",
            "é",
        ];
        let mut n_synced = 0;
        kontiki_base::fuzz::run(&corpus, &tokens, 300, |input| {
            let text = String::from_utf8_lossy(input);
            let lines: Vec<&str> = text.split('\n').collect();
            let [path, target, changed, patterns @ ..] = &lines[..] else { return };
            // Rules resolve symbolic links, so no path may lead to a real file.
            let local = |path: &str| format!("/nonexistent/{}", path.replace("..", "."));
            let rule = |key: &str| json!({"action": "sync+restart", "path": local(path), "target": target, key: patterns});
            let service = json!({
                "volumes": [{"type": "bind", "source": local("app/data"), "target": "/app/data"}],
                "develop": {"watch": [rule("ignore"), rule("include")]},
            });
            let Ok(rules) = of_service("web", &service, &Warnings::default()) else { return };
            let changed = real(&local(changed));
            for rule in rules.iter().filter(|it| it.matches(&changed)) {
                assert!(changed.ancestors().skip(1).all(|directory| rule.needs(directory)));
                if let Some(target) = rule.target_of(&changed) {
                    assert!(target.is_absolute() && !Path::new("/app/data").starts_with(&target));
                    assert!(!changed.starts_with(local("app/data")));
                    n_synced += 1;
                }
            }
        });
        assert!(n_synced > 0);
    }

    #[test]
    fn actions_that_lack_a_part_are_refused() {
        for (action, missing) in [("rebuild", "`build`"), ("sync+exec", "`exec.command`")] {
            let service = json!({"develop": {"watch": [{"action": action, "path": "/a"}]}});
            let error = of_service("web", &service, &Warnings::default()).err().unwrap();
            assert!(format!("{error:#}").contains(missing), "{error:#}");
        }
    }
}
