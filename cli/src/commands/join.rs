//! `duet join`: turns an invitation into a context, or into the files for a service.

use std::{fs, path::Path};

use duet_client::{Client, Identity, Tls};
use duet_command::{
    args::Globals,
    contexts::{Context, ContextName, Contexts},
    failure::Failure,
    files::{quoted, replace},
    invitation::{self, ClientFiles, PendingKey},
    output::{Printer, say},
};
use duet_proto::enrolment::Fingerprint;
use duet_report::collect;
use duet_routing::Routed;
use duet_transport::enrolment::{Purpose, Token};
use serde_json::json;

use crate::args::Join;

const VARIABLES: &str = "client.env";

/// Runs the command.
pub(super) async fn run(args: &Join, globals: &Globals, printer: Printer) -> Result<(), Failure> {
    let token = args.token.read()?;
    if token.purpose != Purpose::Client {
        return Err(duet_command::invitation::misplaced(&token));
    }

    let Some(dir) = &args.dir else {
        let (name, identity) = for_context(&token, args.name.clone(), globals).await?;
        let document = json!({ "identity": identity.to_string(), "context": name });
        return printer.answer(&document, || format!("you are {identity}; commands now use the context {name}"));
    };
    let identity = for_service(&token, dir, args.replace).await?;
    let variables = dir.join(VARIABLES);
    printer.answer(&json!({ "identity": identity.to_string(), "variables": variables }), || {
        format!("{} has the variables for {identity}", quoted(&variables))
    })
}

/// Renews the certificate of a client that has joined if that is due, and saves new nodes in its context.
pub(super) async fn keep_current(client: &Client, globals: &Globals) {
    if let Err(why) = client.routing().await_renewal().await {
        say(format!("warning: your certificate is not renewed: {why}"));
    }
    if let (Ok(contexts), Some(topology)) = (Contexts::of_user(), client.last_topology()) {
        // A context on a read-only disk still works.
        contexts.follow_nodes(globals, topology.nodes.iter().map(|node| node.address.clone()).collect()).ok();
    }
}

async fn for_context(
    token: &Token,
    name: Option<ContextName>,
    globals: &Globals,
) -> Result<(ContextName, Identity), Failure> {
    let contexts = Contexts::of_user()?;
    let folder = contexts.keys().join(Fingerprint::of(&token.secret.0).id());
    let names = contexts.names()?;
    if let Some(known) =
        names.iter().find(|name| contexts.read(name).is_ok_and(|context| context.cert.starts_with(&folder)))
    {
        let identity = identity_in(&folder, token).await?;
        contexts.choose(known)?;
        return Ok((known.clone(), identity));
    }
    if let Some(name) = name.as_ref().filter(|name| names.contains(name)) {
        return Err(Failure::failed(format!(
            "the context {name} exists already; delete it, or choose another --name"
        )));
    }

    let key = PendingKey::open(PendingKey::path(&contexts.keys(), token))?;
    let (context, identity) = enrol(token, &key, &folder).await?;
    let name = name.map_or_else(|| contexts.free_name(identity.cluster.as_str()), Ok)?;
    contexts.save(&name, &Context { zone: globals.zone.clone(), ..context })?;
    contexts.choose(&name)?;
    key.finish().map(|()| (name, identity))
}

async fn for_service(token: &Token, dir: &Path, may_replace: bool) -> Result<Identity, Failure> {
    let heading = format!("# From the invitation {}.\n", Fingerprint::of(&token.secret.0).id());
    if fs::read_to_string(dir.join(VARIABLES)).is_ok_and(|text| text.starts_with(&heading)) {
        return identity_in(dir, token).await;
    }
    let pending = PendingKey::path(dir, token);
    let mut files = ClientFiles::NAMES.into_iter().chain([VARIABLES]).map(|name| dir.join(name));
    if let Some(taken) = files.find(|path| path.exists() && !pending.exists() && !may_replace) {
        return Err(Failure::failed(format!(
            "{} exists already; choose another --dir, or add --replace",
            taken.display()
        )));
    }

    let key = PendingKey::open(pending)?;
    let (context, identity) = enrol(token, &key, dir).await?;
    let endpoints = context.endpoints.join(",");
    let urls = api_urls(&context)
        .await
        .map_err(|failure| failure.context("the key is enrolled; repeat this command to write client.env"))?
        .join(",");
    if urls.is_empty() {
        say(
            "no node that answers serves the HTTP API, which Python, JavaScript and curl need; see `api.listen` in duetd.toml",
        );
    }
    let variables = [
        ("ENDPOINTS", Path::new(&endpoints)),
        ("URLS", Path::new(&urls)),
        ("CACERT", &context.cacert),
        ("CERT", &context.cert),
        ("KEY", &context.key),
    ];
    let known = variables.into_iter().filter(|(_, value)| !value.as_os_str().is_empty());
    let lines = String::from_iter(known.map(|(name, value)| format!("DUET_{name}={}\n", quoted(value))));
    replace(&dir.join(VARIABLES), (heading + &lines).as_bytes())?;
    key.finish().map(|()| identity)
}

/// Returns the URLs of the nodes whose HTTP API knows a client by its certificate.
async fn api_urls(context: &Context) -> Result<Vec<String>, Failure> {
    let tls = Tls::load(&context.cacert, &context.cert, &context.key)
        .map_err(|error| Failure::failed(error.to_string()))?;
    let client = Client::builder().endpoints(context.endpoints.clone()).tls(tls).connect().await?;
    let topology = client.topology().await?;
    let started = Vec::from_iter(topology.nodes.iter().filter(|node| node.boot.0 > 0).map(|node| node.id));
    let urls = collect::reports_of(&client, &started).await.into_values().filter_map(|report| report.api_url);
    Ok(urls.filter(|url| url.starts_with("https:")).collect())
}

async fn enrol(token: &Token, key: &PendingKey, folder: &Path) -> Result<(Context, Identity), Failure> {
    let (tls, answer) = key.enrol(token, None).await?;
    let endpoints = answer.nodes.into_iter().map(|(_, address)| address).collect();
    let files =
        ClientFiles { authorities: &answer.authorities, certificate: &answer.certificate, key: &key.key, endpoints };
    Ok((files.write(folder)?, tls.identity().clone()))
}

/// Returns the identity that an earlier command has got, unless it was revoked.
async fn identity_in(folder: &Path, token: &Token) -> Result<Identity, Failure> {
    let [ca, cert, key] = ClientFiles::NAMES.map(|name| folder.join(name));
    let tls = Tls::load(&ca, &cert, &key).map_err(|error| Failure::failed(error.to_string()))?;
    match invitation::refusal(token, &tls).await {
        Some(why) => Err(Failure { code: "refused", ..Failure::failed(why) }),
        None => Ok(tls.identity().clone()),
    }
}
