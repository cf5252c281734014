//! Certificates and keys as companies' authorities, tools and editors make them.

use std::{fs, path::Path, process::Command, sync::LazyLock};

use crate::company::{Authority, BOTH, NODE, load, refused};
use duet_proto::{Certificate, ClusterName, NodeId};
use duet_transport::{CertificateAuthority, Identity, Issued, Revoked, Tls, TlsError, Validity};
use proptest::{prelude::*, sample::Index};
use rcgen::ExtendedKeyUsagePurpose as Usage;

const DAY_S: i64 = 86_400;

/// A root, an intermediate authority below it, and a node's certificate of that.
fn company() -> (Authority, Authority, Issued) {
    let root = Authority::root("Example Root");
    let issuing = root.intermediate("Example Issuing", Validity::days(900));
    let node = issuing.node();
    (root, issuing, node)
}

/// The bytes in a PEM block.
fn der(pem: &str) -> Vec<u8> {
    use rustls_pki_types::{CertificateDer, PrivatePkcs8KeyDer, pem::PemObject};
    match CertificateDer::from_pem_slice(pem.as_bytes()) {
        Ok(cert) => cert.to_vec(),
        Err(_) => PrivatePkcs8KeyDer::from_pem_slice(pem.as_bytes()).unwrap().secret_pkcs8_der().to_vec(),
    }
}

fn utf16(text: &str, unit: fn(u16) -> [u8; 2]) -> Vec<u8> {
    text.encode_utf16().flat_map(unit).collect()
}

#[test]
fn files_are_read_however_they_were_saved() {
    let (root, issuing, node) = company();
    type Save = fn(&str) -> Vec<u8>;
    let ways: [(&str, Save); 14] = [
        ("as it is", |text| text.into()),
        ("Windows line ends", |text| text.replace('\n', "\r\n").into()),
        ("old Mac line ends", |text| text.replace('\n', "\r").into()),
        ("byte order mark", |text| format!("\u{feff}{text}").into()),
        ("UTF-16 of Notepad", |text| utf16(&format!("\u{feff}{text}"), u16::to_le_bytes)),
        ("big-endian UTF-16", |text| utf16(&format!("\u{feff}{text}"), u16::to_be_bytes)),
        ("UTF-16 without a mark", |text| utf16(text, u16::to_le_bytes)),
        ("no line end at the end", |text| text.trim_end().into()),
        ("indented", |text| text.replace('\n', "\n    ").into()),
        ("empty lines", |text| text.replace('\n', "\n\n").into()),
        ("spaces in the place of line ends", |text| text.replace('\n', " ").into()),
        ("a JSON string", |text| format!("{{\"data\": \"{}\"}}", text.replace('\n', "\\n")).into()),
        ("text around it", |text| format!("Bag Attributes\n    friendlyName: M\u{fc}ller\n{text}\nEnd.").into()),
        ("twice", |text| format!("{text}{text}").into()),
    ];
    let chain = format!("{}{}", node.cert, issuing.pem);
    for (way, save) in ways {
        let tls = Tls::from_pem(&save(&root.pem), &save(&chain), &save(&node.key));
        assert_eq!(tls.unwrap_or_else(|e| panic!("{way}: {e}")).identity().to_string(), NODE, "{way}");
    }
}

#[test]
fn the_order_of_a_file_does_not_matter() {
    let (root, issuing, node) = company();
    let other = issuing.client("somebody-else");
    for file in [
        [&issuing.pem, &node.cert, &root.pem, &node.key],
        [&root.pem, &issuing.pem, &other.cert, &node.cert],
        [&node.key, &node.cert, &issuing.pem, &issuing.pem],
    ] {
        let file = file.map(String::as_str).concat();
        let key = if file.contains("PRIVATE") { &file } else { &node.key };
        assert_eq!(load(&root.pem, &file, key).unwrap().identity().to_string(), NODE);
    }
    // A key that was replaced may still be in the file.
    let (chain, keys) = (format!("{}{}", node.cert, issuing.pem), format!("{}{}", other.key, node.key));
    assert_eq!(load(&root.pem, &chain, &keys).unwrap().identity().to_string(), NODE);
}

#[test]
fn der_is_read() {
    let root = Authority::root("Example Root");
    let node = root.node();
    let tls = Tls::from_pem(&der(&root.pem), &der(&node.cert), &der(&node.key)).unwrap();
    assert_eq!(tls.identity().to_string(), NODE);
}

#[test]
fn each_wrong_file_is_explained() {
    let (root, issuing, node) = company();
    let dir = tempfile::tempdir().unwrap();
    let path = |name: &str| dir.path().join(name);
    let write = |name: &str, text: &str| fs::write(path(name), text).unwrap();
    write("ca.pem", &root.pem);
    write("node.pem", &format!("{}{}", node.cert, issuing.pem));
    write("node.key", &node.key);
    let load = |ca, cert, key| Tls::load(&path(ca), &path(cert), &path(key));
    load("ca.pem", "node.pem", "node.key").unwrap();

    let request = "-----BEGIN CERTIFICATE REQUEST-----\nAAAA\n-----END CERTIFICATE REQUEST-----\n";
    let encrypted = "-----BEGIN ENCRYPTED PRIVATE KEY-----\nAAAA\n-----END ENCRYPTED PRIVATE KEY-----\n";
    let old = "-----BEGIN RSA PRIVATE KEY-----\nProc-Type: 4,ENCRYPTED\nDEK-Info: AES-256-CBC,00\n\nAAAA\n-----END RSA \
               PRIVATE KEY-----\n";
    let ssh = "-----BEGIN OPENSSH PRIVATE KEY-----\nAAAA\n-----END OPENSSH PRIVATE KEY-----\n";
    let cut = &node.key[..60];
    let damaged = node.cert.replacen("MII", "M!!", 1);
    let damaged = if damaged == node.cert { node.cert.replacen("MIH", "M!!", 1) } else { damaged };
    for (text, as_key, why) in [
        ("", false, "the file is empty"),
        ("\n \n", true, "the file is empty"),
        ("hello", false, "neither PEM nor DER"),
        (&node.key, false, "it contains a private key, but no certificate"),
        (&node.cert, true, "it contains a certificate, but no private key"),
        (request, false, "openssl x509 -req"),
        (request, true, "a request for a certificate, but no private key"),
        (encrypted, true, "the key is encrypted. Decrypt it: openssl pkey -in "),
        (old, true, "the key is encrypted. Decrypt it: openssl pkey -in "),
        (ssh, true, "openssl genpkey"),
        (cut, true, "line 1: this block has no end"),
        (&damaged, false, "line 1: this block is damaged"),
    ] {
        write("wrong", text);
        let result = if as_key { load("ca.pem", "node.pem", "wrong") } else { load("ca.pem", "wrong", "node.key") };
        let error = refused(result);
        assert!(error.contains(why), "{error}");
        assert!(error.contains(path("wrong").to_str().unwrap()), "{error}");
    }
    write("large", &" ".repeat((16 << 20) + 1));
    assert!(refused(load("large", "node.pem", "node.key")).contains("larger than 16 MiB"));
}

#[test]
fn a_certificate_without_a_uri_is_explained() {
    let (root, _, node) = company();
    let error = refused(load(&root.pem, &root.pem, &node.key));
    assert!(
        error.contains("there is no Duet identity: the certificate has no URI") && error.contains("duet://CLUSTER"),
        "{error}"
    );
}

#[test]
fn a_missing_intermediate_authority_is_named() {
    let (root, issuing, node) = company();
    let error = refused(load(&root.pem, &node.cert, &node.key));
    assert!(error.contains("was issued by \"Example Issuing\", whose certificate is missing"), "{error}");
    assert!(error.contains("cat intermediate.pem >> "), "{error}");
    // The command must give a file that can be read, also if the certificate is not plain text.
    let wide: Vec<u8> = [0xfeff].into_iter().chain(node.cert.encode_utf16()).flat_map(u16::to_le_bytes).collect();
    for (cert, command) in [(der(&node.cert), "openssl x509 -inform DER"), (wide, "iconv -f UTF-16")] {
        let error = refused(Tls::from_pem(root.pem.as_bytes(), &cert, node.key.as_bytes()));
        assert!(error.contains(command) && error.contains("cat intermediate.pem >> chain.pem"), "{error}");
    }
    let again = Authority::root("Example Root");
    let error = refused(load(&again.pem, &format!("{}{}", node.cert, issuing.pem), &node.key));
    assert!(error.contains("\"Example Root\"") && error.contains("has another key"), "{error}");
}

#[test]
fn each_usage_that_is_missing_is_named() {
    let root = Authority::root("Example Root");
    let client = "duet://c1/client/app";
    for (uri, usages, missing) in [
        (NODE, &[Usage::ClientAuth][..], Some("serverAuth")),
        (NODE, &[Usage::ServerAuth], Some("clientAuth")),
        (NODE, BOTH, None),
        (NODE, &[], None),
        (client, &[Usage::ClientAuth], None),
        (client, &[Usage::ServerAuth], Some("clientAuth")),
    ] {
        let issued = root.issue(uri, usages, Validity::days(30));
        match (load(&root.pem, &issued.cert, &issued.key), missing) {
            (Ok(_), None) => {}
            (Err(error @ TlsError::MissingUsage { .. }), Some(missing)) => {
                let error = error.to_string();
                assert!(error.contains(&format!("lacks the extended key usage {missing}")), "{error}");
                let line = if uri == NODE { "extendedKeyUsage = serverAuth, clientAuth" } else { "= clientAuth" };
                assert!(error.contains(line) && error.contains(uri), "{error}");
            }
            (other, _) => panic!("{uri} with {usages:?}: {other:?}"),
        }
    }
}

#[test]
fn the_first_certificate_that_expires_counts() {
    let root = Authority::root("Example Root");
    let issuing = root.intermediate("Example Issuing", Validity::days(5));
    let node = issuing.issue(NODE, BOTH, Validity::days(30));
    let chain = format!("{}{}", node.cert, issuing.pem);
    // It makes no difference whether the intermediate authority is trusted as well.
    for ca in [root.pem.clone(), format!("{}{}", root.pem, issuing.pem)] {
        let tls = load(&ca, &chain, &node.key).unwrap();
        let [first, authority] = tls.ends();
        assert_eq!((first.name.as_str(), first.intermediate), ("Example Issuing", true));
        assert_eq!(tls.expires(), first.until);
        assert_eq!((first.lifetime_s() + DAY_S / 2) / DAY_S, 5);
        assert_eq!((authority.certificate, authority.name.as_str()), (Certificate::Authority, "Example Root"));
    }
    let node = root.issue(NODE, BOTH, Validity::days(3));
    let tls = load(&root.pem, &format!("{}{}", node.cert, issuing.pem), &node.key).unwrap();
    assert_eq!((tls.ends()[0].name.as_str(), tls.ends()[0].intermediate), (NODE, false));
    // Of two certificates of the same authority, the later one keeps the chain valid.
    let ended = root.intermediate("Example Issuing", Validity { from: 1_000_000_000, until: 1_100_000_000 });
    let node = ended.node();
    let error = refused(load(&root.pem, &format!("{}{}", node.cert, ended.pem), &node.key));
    assert!(error.contains("\"Example Issuing\"") && error.contains("expired at 2004-11-09T11:33:20Z"), "{error}");
}

#[test]
fn times_are_dates() {
    let root = Authority::root("Example Root");
    let ended = root.issue(NODE, BOTH, Validity { from: 946_684_800, until: 1_000_000_000 });
    let error = refused(load(&root.pem, &ended.cert, &ended.key));
    assert!(error.starts_with("the certificate expired at 2001-09-09T01:46:40Z, and it is 20"), "{error}");
    let early = root.issue(NODE, BOTH, Validity { from: 4_000_000_000, until: 4_100_000_000 });
    let error = refused(load(&root.pem, &early.cert, &early.key));
    assert!(error.contains("is not valid before 2096-10-02T07:06:40Z"), "{error}");
}

proptest! {
    #[test]
    fn no_file_panics(bytes in prop::collection::vec(any::<u8>(), 0..300), at in any::<Index>(), byte in any::<u8>()) {
        static COMPANY: LazyLock<(Authority, Issued)> = LazyLock::new(|| {
            let root = Authority::root("Example Root");
            let node = root.node();
            (root, node)
        });
        let (root, node) = &*COMPANY;
        let mut changed = der(&node.cert);
        let at = at.index(changed.len());
        changed[at] = byte;
        let mut text = node.cert.clone().into_bytes();
        let position = at % text.len();
        text[position] = byte;
        for file in [bytes, changed, text] {
            let _ = Tls::from_pem(&file, node.cert.as_bytes(), node.key.as_bytes());
            let _ = Tls::from_pem(root.pem.as_bytes(), &file, node.key.as_bytes());
            let _ = Tls::from_pem(root.pem.as_bytes(), node.cert.as_bytes(), &file);
            let _ = Revoked::parse(&file);
        }
    }
}

/// Runs `openssl` in a folder.
fn openssl(folder: &Path, arguments: &str) {
    let ran = Command::new("openssl").args(arguments.split(' ')).current_dir(folder).output().expect("openssl");
    assert!(ran.status.success(), "openssl {arguments}: {}", String::from_utf8_lossy(&ran.stderr));
}

/// Signs a node's certificate for the key in `node.key`.
fn sign(folder: &Path) {
    openssl(folder, "req -new -key node.key -subj /CN=node -out node.csr");
    openssl(folder, "x509 -req -in node.csr -CA ca.pem -CAkey ca.key -days 9 -extfile ext -out node.pem")
}

#[test]
#[ignore = "make test-all: needs other programs"]
fn keys_of_openssl_are_read() {
    let dir = tempfile::tempdir().unwrap();
    let at = dir.path();
    let path = |name: &str| at.join(name);
    fs::write(path("ext"), format!("subjectAltName = URI:{NODE}\nextendedKeyUsage = serverAuth, clientAuth\n"))
        .unwrap();
    let load = |key: &str| Tls::load(&path("ca.pem"), &path("node.pem"), &path(key));
    let run = |arguments: &str| openssl(at, arguments);
    let all = || {
        run(
            "req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-384 -nodes -subj /CN=Root -days 99 -keyout ca.key -out ca.pem",
        );
        for (algorithm, old) in [
            ("genpkey -algorithm ed25519", None),
            ("genpkey -algorithm ec -pkeyopt ec_paramgen_curve:P-256", Some("ec")),
            ("ecparam -genkey -name secp384r1", Some("ec")),
            ("genpkey -algorithm rsa -pkeyopt rsa_keygen_bits:2048", Some("rsa -traditional")),
        ] {
            run(&format!("{algorithm} -out node.key"));
            sign(at);
            load("node.key").unwrap_or_else(|e| panic!("{algorithm}: {e}"));
            if let Some(old) = old {
                run(&format!("{old} -in node.key -out old.key"));
                load("old.key").unwrap_or_else(|e| panic!("{algorithm}, PKCS #1 or SEC 1: {e}"));
                run(&format!("{old} -in node.key -outform DER -out old.der"));
                load("old.der").unwrap_or_else(|e| panic!("{algorithm}, PKCS #1 or SEC 1 in DER: {e}"));
            }
            for (form, name) in [("PEM", "locked.key"), ("DER", "locked.der")] {
                run(&format!("pkcs8 -topk8 -in node.key -passout pass:secret -outform {form} -out {name}"));
                let error = refused(load(name));
                assert!(error.contains("the key is encrypted. Decrypt it: openssl pkey -in "), "{error}");
            }
        }
        run("pkcs12 -export -inkey node.key -in node.pem -passout pass:secret -out node.p12");
        assert!(refused(load("node.p12")).contains("openssl pkcs12 -in "));
        run("crl2pkcs7 -nocrl -certfile node.pem -outform DER -out node.p7b");
        let error = refused(Tls::load(&path("ca.pem"), &path("node.p7b"), &path("node.key")));
        assert!(error.contains("openssl pkcs7 -print_certs -inform DER -in "), "{error}");
        run("x509 -in node.pem -trustout -addtrust clientAuth -out trusted.pem");
        Tls::load(&path("ca.pem"), &path("trusted.pem"), &path("node.key")).unwrap();
        run("x509 -in node.pem -text -out text.pem");
        Tls::load(&path("ca.pem"), &path("text.pem"), &path("node.key")).unwrap();
    };
    all();
}

#[test]
#[ignore = "make test-all: needs other programs"]
fn openssl_reads_our_keys() {
    let dir = tempfile::tempdir().unwrap();
    let cluster = ClusterName::new("c1").unwrap();
    let mut ca = CertificateAuthority::generate(&cluster, Validity::days(9)).unwrap();
    let node = ca.issue(&Identity::node(cluster, NodeId(1)), Validity::days(1), &[]).unwrap();
    for (name, key) in [("ca.key", ca.key()), ("node.key", node.key)] {
        fs::write(dir.path().join(name), &key).unwrap();
        // Version 1 of PKCS #8. OpenSSL 3.0 cannot read version 2.
        assert_eq!(der(&key)[3..6], [2, 1, 0]);
        openssl(dir.path(), &format!("pkey -in {name} -noout"));
    }
}
