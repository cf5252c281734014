//! The Python client across forks.

use anyhow::Result;
use duet_kit::{Layout, root};

use super::{Served, TLS, output, python};

#[test]
#[ignore = "make test-all: needs other programs"]
fn python_forks() -> Result<()> {
    for settings in ["", TLS] {
        let served = Served::start(Layout::local(1), settings)?;
        let mut command = python()?;
        command.arg(root().join("tests/clients/forks.py"));
        command.env("DUET_URLS", served.urls.join(",")).env("API_CERT", served.cluster.path("api.pem"));
        output(&mut command)?;
    }
    Ok(())
}
