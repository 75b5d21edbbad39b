//! Extracts the binary from a release's archive.

use std::fs::File;
use std::io::{self, BufRead as _, BufReader, Read};
use std::path::Path;

use flate2::bufread::GzDecoder;
use tempfile::NamedTempFile;

use crate::MAX_BINARY_BYTES;
use crate::binary::ELF_MAGIC;
use crate::error::{Error, cannot};

const GZIP_MAGIC: &[u8] = b"\x1f\x8b";
const TAR_MAGIC: &[u8] = b"ustar";
const TAR_MAGIC_OFFSET: usize = 257;
/// The size limit of an unpacked archive.
const MAX_ARCHIVE_BYTES: u64 = 2 * MAX_BINARY_BYTES;

/// Unpacks the program named `kontiki` into a temporary file. Returns `None` if `path` is not a
/// .tar or .tar.gz archive.
pub fn unpack(path: &Path) -> Result<Option<NamedTempFile>, Error> {
    let mut file = BufReader::new(File::open(path).map_err(cannot("read", path))?);
    let start = file.fill_buf().map_err(cannot("read", path))?;
    let is_tar = start.get(TAR_MAGIC_OFFSET..).is_some_and(|it| it.starts_with(TAR_MAGIC));
    if start.starts_with(GZIP_MAGIC) {
        unpack_tar(GzDecoder::new(file)).map(Some)
    } else if is_tar {
        unpack_tar(file).map(Some)
    } else {
        Ok(None)
    }
}

fn unpack_tar(reader: impl Read) -> Result<NamedTempFile, Error> {
    let mut archive = tar::Archive::new(reader.take(MAX_ARCHIVE_BYTES));
    let mut binary = NamedTempFile::new().map_err(cannot("write to", &std::env::temp_dir()))?;
    let mut n_binaries = 0;
    for entry in archive.entries().map_err(Error::DamagedArchive)? {
        let entry = entry.map_err(Error::DamagedArchive)?;
        let has_name = entry.path().is_ok_and(|path| path.ends_with("kontiki"));
        if !has_name || !entry.header().entry_type().is_file() {
            continue;
        }
        if entry.size() > MAX_BINARY_BYTES {
            return Err(Error::TooLarge);
        }
        // The completions for bash have the same name.
        let mut entry = BufReader::new(entry);
        if !entry.fill_buf().map_err(Error::DamagedArchive)?.starts_with(ELF_MAGIC) {
            continue;
        }
        n_binaries += 1;
        if n_binaries == 1 {
            io::copy(&mut entry, &mut binary)
                .map_err(cannot("unpack it to", &std::env::temp_dir()))?;
        }
    }
    // gzip's checksum is only verified at the end of the stream.
    io::copy(&mut archive.into_inner(), &mut io::sink()).map_err(Error::DamagedArchive)?;
    match n_binaries {
        1 => Ok(binary),
        n => Err(Error::NotOneBinary(n)),
    }
}

#[cfg(test)]
mod tests {
    use std::io::Write as _;

    use super::*;
    use crate::binary::tests::fake;

    fn tar(files: &[(&str, &[u8])]) -> Vec<u8> {
        let mut builder = tar::Builder::new(Vec::new());
        for (name, content) in files {
            let mut header = tar::Header::new_gnu();
            header.set_size(content.len() as u64);
            builder.append_data(&mut header, name, *content).unwrap();
        }
        builder.into_inner().unwrap()
    }

    fn unpacked(bytes: &[u8]) -> Result<Option<Vec<u8>>, Error> {
        let file = NamedTempFile::new().unwrap();
        std::fs::write(&file, bytes).unwrap();
        Ok(unpack(file.path())?.map(|binary| std::fs::read(binary).unwrap()))
    }

    #[test]
    fn the_one_program_is_unpacked_from_an_intact_archive() {
        let binary = fake(0);
        let plain = tar(&[("k/completions/kontiki", b"complete"), ("k/kontiki", &binary)]);
        let mut gzip = flate2::write::GzEncoder::new(Vec::new(), flate2::Compression::fast());
        gzip.write_all(&plain).unwrap();
        let mut packed = gzip.finish().unwrap();
        assert_eq!(unpacked(&plain).unwrap().unwrap(), binary);
        assert_eq!(unpacked(&packed).unwrap().unwrap(), binary);
        assert_eq!(unpacked(&binary).unwrap(), None);

        let checksum = packed.len() - 8;
        packed[checksum] ^= 1;
        assert!(matches!(unpacked(&packed), Err(Error::DamagedArchive(_))));
        let two = tar(&[("a/kontiki", &binary), ("b/kontiki", &binary)]);
        assert!(matches!(unpacked(&two), Err(Error::NotOneBinary(2))));
        assert!(matches!(unpacked(&tar(&[("other", &binary)])), Err(Error::NotOneBinary(0))));
    }
}
