//! Installs the unit of `cluster-configs/` and the binary that it starts, unless a package or an
//! administrator has done so.

use std::fs::{self, File, Permissions};
use std::io::{self, BufRead as _, BufReader, Read};
use std::os::unix::fs::{DirBuilderExt as _, PermissionsExt as _};
use std::path::{Path, PathBuf};

use anyhow::{Context as _, Result};
use kontiki_io::files;

use crate::machine::{CONFIG_DIR, Machine};

pub const TEMPLATE: &str = "kontiki@.service";
const TEMPLATE_TEXT: &str = include_str!("../../../../cluster-configs/kontiki@.service");
/// Makes systemd stop the agent before a replica on the same machine.
const ORDER: &str = "kontiki@agent.service.d/order.conf";
const ORDER_TEXT: &str =
    include_str!("../../../../cluster-configs/kontiki@agent.service.d/order.conf");

/// The units of administrators, which take precedence over those of packages.
pub const LOCAL_UNITS: &str = "/etc/systemd/system";
/// Where systemd looks for units, in its order.
const UNIT_DIRS: [&str; 4] = [
    LOCAL_UNITS,
    "/usr/local/lib/systemd/system",
    "/usr/lib/systemd/system",
    "/lib/systemd/system",
];
/// The binary of `install.sh`, and the one that the shipped unit names.
pub const LOCAL_PROGRAM: &str = "/usr/local/bin/kontiki";
pub const PACKAGED_PROGRAM: &str = "/usr/bin/kontiki";

/// The unit that is in effect.
pub struct Installed {
    pub unit: PathBuf,
    /// The binary that it starts.
    pub program: PathBuf,
    pub starts_other_build: bool,
}

/// Makes sure that there is a unit that starts a binary. A binary that a unit already starts is
/// never replaced, because that would upgrade the machine's other services unasked.
pub fn install(machine: &Machine, this_program: &Path) -> Result<Installed> {
    let find = |name: &str| {
        UNIT_DIRS.iter().map(|dir| machine.path(dir).join(name)).find(|path| path.exists())
    };
    let local = machine.path(LOCAL_UNITS);
    if find(ORDER).is_none() {
        write(&local.join(ORDER), ORDER_TEXT.as_bytes(), 0o644)?;
    }
    if let Some(unit) = find(TEMPLATE)
        && let Some(program) = program_of(&files::read(&unit)?)
        // systemd searches its own `PATH` for a name without a directory.
        && (program.is_relative() || program.exists())
    {
        let is_same = has_same_content(&program, this_program);
        return Ok(Installed {
            unit,
            program,
            starts_other_build: is_same.is_ok_and(|is_same| !is_same),
        });
    }
    let candidates = [PACKAGED_PROGRAM, LOCAL_PROGRAM].map(|path| machine.path(path));
    let is_this = |path: &PathBuf| has_same_content(path, this_program).unwrap_or(false);
    let program = match candidates.into_iter().find(is_this) {
        Some(program) => program,
        None => {
            let program = machine.path(LOCAL_PROGRAM);
            let source = File::open(this_program).context("cannot read this program's file")?;
            write(&program, source, 0o755)?;
            program
        }
    };
    let text = TEMPLATE_TEXT
        .replace(CONFIG_DIR, &machine.path(CONFIG_DIR).to_string_lossy())
        .replace(LOCAL_PROGRAM, &program.to_string_lossy());
    let unit = local.join(TEMPLATE);
    write(&unit, text.as_bytes(), 0o644)?;
    Ok(Installed { unit, program, starts_other_build: false })
}

/// The program of a unit's `ExecStart`.
fn program_of(unit: &str) -> Option<PathBuf> {
    let mut settings = unit.lines().filter_map(|line| line.split_once('='));
    let (_, command) = settings.rfind(|(key, _)| key.trim() == "ExecStart")?;
    let program = command.split_whitespace().next()?;
    // These prefixes change how systemd runs a command.
    let program = program.trim_start_matches(['@', '-', ':', '+', '!']);
    Some(program.trim_matches(['"', '\'']).into())
}

fn has_same_content(a: &Path, b: &Path) -> io::Result<bool> {
    if a.canonicalize()? == b.canonicalize()? {
        return Ok(true);
    }
    let mut a = BufReader::new(File::open(a)?);
    let mut b = BufReader::new(File::open(b)?);
    loop {
        let left = a.fill_buf()?;
        let right = b.fill_buf()?;
        let n_bytes = left.len().min(right.len());
        if n_bytes == 0 || left[..n_bytes] != right[..n_bytes] {
            return Ok(left.is_empty() && right.is_empty());
        }
        a.consume(n_bytes);
        b.consume(n_bytes);
    }
}

/// Replaces a file atomically.
fn write(path: &Path, mut content: impl Read, mode: u32) -> Result<()> {
    let mut write = || -> io::Result<()> {
        let dir = path.parent().unwrap_or(path);
        let mut builder = fs::DirBuilder::new();
        builder.recursive(true).mode(0o755).create(dir)?;
        let mut file = tempfile::Builder::new().prefix(".kontiki.").tempfile_in(dir)?;
        io::copy(&mut content, &mut file)?;
        let written = file.as_file();
        written.set_permissions(Permissions::from_mode(mode))?;
        written.sync_all()?;
        file.persist(path)?;
        Ok(())
    };
    write().with_context(|| format!("cannot write {}", path.display()))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn put(path: &Path, text: &str) -> PathBuf {
        write(path, text.as_bytes(), 0o755).unwrap();
        path.to_owned()
    }

    #[test]
    fn downloaded_binary_is_copied_once_and_never_replaced() {
        let dir = tempfile::tempdir().unwrap();
        let machine = Machine::at(dir.path());
        let download = put(&machine.path("/tmp/kontiki"), "old");
        let installed = install(&machine, &download).unwrap();
        let program = machine.path(LOCAL_PROGRAM);
        let config = machine.path("/etc/kontiki/%i.toml");
        let expected = format!("={} %i --config {}", program.display(), config.display());
        assert!(files::read(&installed.unit).unwrap().contains(&expected));
        assert!(machine.path(LOCAL_UNITS).join(ORDER).exists());
        assert!(!install(&machine, &download).unwrap().starts_other_build);
        put(&download, "older");
        assert!(install(&machine, &download).unwrap().starts_other_build);
        assert_eq!(files::read(&program).unwrap(), "old");
    }

    #[test]
    fn packaged_unit_is_used_unless_a_broken_one_hides_it() {
        let dir = tempfile::tempdir().unwrap();
        let machine = Machine::at(dir.path());
        let program = put(&machine.path(PACKAGED_PROGRAM), "binary");
        let units = machine.path("/usr/lib/systemd/system");
        let text = TEMPLATE_TEXT.replace(LOCAL_PROGRAM, program.to_str().unwrap());
        let unit = put(&units.join(TEMPLATE), &text);
        put(&units.join(ORDER), ORDER_TEXT);
        assert_eq!(install(&machine, &program).unwrap().unit, unit);
        assert!(!machine.path("/etc").exists());

        let stale = machine.path(LOCAL_UNITS).join(TEMPLATE);
        put(&stale, "[Service]\r\nExecStart = /nonexistent/kontiki %i\r\n");
        install(&machine, &program).unwrap();
        assert_eq!(program_of(&files::read(&stale).unwrap()), Some(program));
        assert!(!machine.path(LOCAL_PROGRAM).exists());
    }
}
