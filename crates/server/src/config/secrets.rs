//! Reads secrets from files and the environment. Errors never quote the value.

use anyhow::{Context, Result, bail, ensure};
use ashlar_host::{Disk, OpenMode};
use std::env::{self, VarError};
use std::path::Path;

const FILE_BYTES_MAX: usize = 64 * 1024;

/// The text of a secret file, without a byte order mark or final line breaks.
pub fn read(disk: &dyn Disk, path: &Path) -> Result<String> {
    let name = path.display();
    let mut bytes = vec![0; FILE_BYTES_MAX + 1];
    let length = disk.open(path, OpenMode::Read).and_then(|file| file.read_at(&mut bytes, 0));
    let length = length
        .with_context(|| format!("cannot read {name} (check the path and its permissions)"))?;
    ensure!(
        length <= FILE_BYTES_MAX,
        "{name} is larger than 64 KiB: name a file that holds only the secret"
    );
    let text = str::from_utf8(&bytes[..length]).ok().filter(|text| !text.contains('\0'));
    Ok(trim(text.with_context(|| format!("{name} is not UTF-8 text: save it with that encoding"))?))
}

/// The value of the variable `name`, or the content of the file that `{name}_FILE` names.
pub fn from_env(disk: &dyn Disk, name: &str) -> Result<Option<String>> {
    match (env::var(name), env::var_os(format!("{name}_FILE")).filter(|path| !path.is_empty())) {
        (Ok(_), Some(_)) => bail!("both {name} and {name}_FILE are set: unset one"),
        (Ok(value), None) => Ok(Some(trim(&value))),
        (Err(VarError::NotPresent), file) => file.map(|file| read(disk, file.as_ref())).transpose(),
        (Err(VarError::NotUnicode(_)), _) => bail!("{name} is not valid UTF-8"),
    }
}

fn trim(text: &str) -> String {
    text.trim_start_matches('\u{feff}').trim_end_matches(['\r', '\n']).to_owned()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn editors_do_not_change_a_secret() {
        let disk: &dyn Disk = &ashlar_host::SimDisk::new();
        disk.create_dir_all(Path::new("/etc")).unwrap();
        let stored = |bytes: &[u8]| {
            disk.replace(Path::new("/etc/secret"), bytes).unwrap();
            read(disk, Path::new("/etc/secret"))
        };
        for text in ["a é", "a é\n", "\u{feff}a é", "\u{feff}a é\r\n\r\n"] {
            assert_eq!(stored(text.as_bytes()).unwrap(), "a é");
        }
        for (bytes, cause) in
            [(&b"\xff\xfea\0"[..], "UTF-8"), (b"a\0", "UTF-8"), (&vec![b'a'; 70_000], "64 KiB")]
        {
            assert!(stored(bytes).unwrap_err().to_string().contains(cause));
        }
    }
}
