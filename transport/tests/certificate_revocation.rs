//! Lists of revoked certificates as people and authorities write them.

use std::sync::Arc;

use crate::common::{World, address, ip};
use crate::company::{Authority, BOTH, NODE, load, refused};
use duet_transport::{ConnectError, Connector, Issued, Refusal, Revoked, Tls, TlsError, Validity};

const LATE: i64 = 4_000_000_000;

/// A company with one authority for nodes and two for clients.
struct Company {
    root: Authority,
    nodes: Authority,
    clients: Authority,
    partners: Authority,
    node: Issued,
}

impl Company {
    fn new() -> Company {
        let root = Authority::root("Example Root");
        let below = |name| root.intermediate(name, Validity::days(900));
        let (nodes, clients, partners) = (below("Nodes"), below("Clients"), below("Partners"));
        let node = nodes.issue(NODE, BOTH, Validity::CENTURY);
        Company { root, nodes, clients, partners, node }
    }

    fn tls(&self) -> Tls {
        load(&self.root.pem, &format!("{}{}", self.node.cert, self.nodes.pem), &self.node.key).unwrap()
    }

    fn client(&self, authority: &Authority, name: &str) -> (String, Tls) {
        let issued = authority.client(name);
        let chain = format!("{}{}", issued.cert, authority.pem);
        let tls = load(&self.root.pem, &chain, &issued.key).unwrap();
        (chain, tls)
    }

    fn revoking(&self, list: impl AsRef<[u8]>) -> Result<Tls, TlsError> {
        self.tls().revoking(Revoked::parse(list.as_ref())?)
    }
}

/// Returns which clients a node with a list admits.
async fn admitted(company: &Company, list: impl AsRef<[u8]>, clients: &[&Tls]) -> Vec<bool> {
    let mut world = World::new(1);
    let node = world.node_with(1, company.revoking(list).unwrap());
    let mut admitted = Vec::new();
    for (host, tls) in (7..).zip(clients) {
        let client = Connector::new((*tls).clone(), Arc::new(world.net.host(ip(host))));
        match client.connect(&address(1).to_string(), None).await {
            Ok(_) => admitted.push(true),
            Err(ConnectError::Refused { refusal: Refusal::Revoked, .. }) => admitted.push(false),
            Err(error) => panic!("{error}"),
        }
    }
    drop(node);
    admitted
}

#[tokio::test(start_paused = true)]
async fn each_way_to_name_a_certificate_revokes_it() {
    let company = Company::new();
    let serial = [0x4f, 0x1a, 0xc0, 0x7e, 0x11, 0x22, 0x33, 0x44, 0x55, 0x66];
    let issued = company.clients.issue_numbered("duet://c1/client/lost", &[], Validity::CENTURY, Some(&serial));
    let lost_chain = format!("{}{}", issued.cert, company.clients.pem);
    let lost = load(&company.root.pem, &lost_chain, &issued.key).unwrap();
    let (_, kept) = company.client(&company.clients, "kept");
    let (crl, crl_der) = company.root.revoke(&[], LATE);
    let crl = format!("{crl}{}", company.clients.revoke(&[&serial], LATE).0);
    let ca = format!("{}{}", company.root.pem, company.clients.pem);
    drop(crl_der);
    for list in [
        "4f1ac07e112233445566".to_owned(),
        "4F:1A:C0:7E:11:22:33:44:55:66  # app".to_owned(),
        // As step-ca prints it.
        "373560438035359354606950".to_owned(),
        issued.cert.clone(),
        issued.cert.replace('\n', "\r\n"),
        // The file of the client, with its authority.
        lost_chain.clone(),
    ] {
        assert_eq!(admitted(&company, &list, &[&lost, &kept]).await, [false, true], "{list}");
    }
    // The list of an authority that the node does not know cannot be checked.
    assert!(refused(company.revoking(&crl)).contains("the revocation list of \"Clients\" cannot be checked"));
    let node = format!("{}{}", company.node.cert, company.nodes.pem);
    load(&ca, &node, &company.node.key).unwrap().revoking(Revoked::parse(crl.as_bytes()).unwrap()).unwrap();
}

#[tokio::test(start_paused = true)]
async fn a_revoked_authority_takes_its_certificates_along() {
    let company = Company::new();
    let (chain, client) = company.client(&company.clients, "app");
    let (_, partner) = company.client(&company.partners, "partner");
    let clients = [&client, &partner];
    assert_eq!(admitted(&company, &company.clients.pem, &clients).await, [false, true]);
    let list = format!("{chain}# the authority was broken into\n{}", company.clients.pem);
    assert_eq!(admitted(&company, &list, &clients).await, [false, true]);
    // The root revokes it.
    let broken = company.root.numbered("Broken", Validity::days(900), Some(0x1000));
    let (_, lost) = company.client(&broken, "lost");
    let (pem, der) = company.root.revoke(&[&[0x10, 0x00]], LATE);
    assert_eq!(admitted(&company, pem, &[&lost, &client]).await, [false, true]);
    assert_eq!(admitted(&company, der, &[&lost, &client]).await, [false, true]);
    // A client has the number 1000, and its authority by chance too.
    assert_eq!(admitted(&company, "1000", &[&lost, &client]).await, [true, true]);
}

#[test]
fn a_list_cannot_lock_everyone_out() {
    let company = Company::new();
    let (chain, _) = company.client(&company.clients, "app");
    for list in
        [company.root.pem.clone(), format!("01\n{}", company.root.pem), format!("{chain}{}", company.root.pem)]
    {
        let error = refused(company.revoking(list));
        assert!(error.contains("this is the trusted authority \"Example Root\""), "{error}");
    }
    let error = refused(company.revoking(&company.nodes.pem));
    assert!(error.contains("an authority that issued the certificate in use: \"Nodes\""), "{error}");
    assert!(matches!(company.revoking(&company.node.cert), Err(TlsError::Revoked)));
    let revoked = Revoked::parse(chain.as_bytes()).unwrap();
    assert_eq!(revoked.len(), 1);
    assert!(revoked.remarks()[0].contains("the authority \"Clients\" is not revoked"), "{:?}", revoked.remarks());
}

#[test]
fn revocation_lists_of_authorities_are_checked() {
    let company = Company::new();
    let (pem, _) = company.root.revoke(&[&[1], &[2]], LATE);
    let tls = company.revoking(&pem).unwrap();
    assert_eq!((tls.revoked().len(), tls.revoked().remarks().len()), (2, 0));
    // Another authority of the same name.
    let (forged, _) = Authority::root("Example Root").revoke(&[&[1]], LATE);
    let error = refused(company.revoking(forged));
    assert!(error.contains("was not signed by this authority"), "{error}");
    let (old, _) = company.root.revoke(&[&[1]], 1_100_000_000);
    let old = company.revoking(old).unwrap();
    assert!(old.revoked().remarks()[0].contains("expired at 2004-11-09T11:33:20Z"), "{:?}", old.revoked().remarks());
}

#[test]
fn a_list_is_read_however_it_was_saved() {
    let company = Company::new();
    let (chain, _) = company.client(&company.clients, "app");
    let text = format!("# lost laptops\n0a0B\nserial=7F\n\n{chain}\n99  # digits\n");
    let utf16 = |text: &str| format!("\u{feff}{text}").encode_utf16().flat_map(u16::to_le_bytes).collect::<Vec<_>>();
    for list in [
        text.clone().into_bytes(),
        text.replace('\n', "\r\n").into_bytes(),
        format!("\u{feff}{text}").into_bytes(),
        utf16(&text),
    ] {
        let revoked = Revoked::parse(&list).unwrap();
        assert_eq!(revoked.len(), 4, "{}", String::from_utf8_lossy(&list));
        assert!(
            revoked.remarks().iter().any(|remark| remark.contains("have only digits")),
            "{:?}",
            revoked.remarks()
        );
    }
    // As `openssl ca` and `openssl pkcs12` write certificates.
    for described in ["Certificate:\n    Data:\n        Version: 3 (0x2)\n", "Bag Attributes\n    localKeyID: 01\n"] {
        let revoked = Revoked::parse(format!("{described}subject=CN = app\n{chain}").as_bytes()).unwrap();
        assert_eq!(revoked.len(), 1);
    }
    assert!(Revoked::parse(b"").unwrap().is_empty());
    for (text, why) in [
        ("01\nzz\n", "line 2: this is no serial number"),
        ("01 02 0304\n", "line 1: this is no serial number"),
        ("-----BEGIN CERTIFICATE-----\nAAAA\n", "line 1: this block has no end"),
        ("01\n\n-----BEGIN CERTIFICATE-----\nAAAA\n-----END CERTIFICATE-----\n", "line 3: "),
        ("Certificate:\n", "line 1: this is no serial number"),
    ] {
        let error = refused(Revoked::parse(text.as_bytes()));
        assert!(error.contains(why), "{error}");
    }
}

#[tokio::test(start_paused = true)]
async fn other_ports_refuse_a_certificate_that_cannot_be_read() {
    let refused = World::new(1).node(1).refused_keys();
    assert!(refused.refuses(&[vec![0x30, 0].into()]));
    assert!(!refused.refuses(&[]), "a client may use a password instead");
}
