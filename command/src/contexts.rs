//! Contexts: the options for a connection, saved under a name.
//!
//! Each context is a file `NAME.toml` in `duet/contexts` of the user's configuration. The file `current` names the chosen one.

use std::{env, fmt, fs, io, path::PathBuf, str::FromStr};

use duet_transport::enrolment::{Access, replace_file};
use serde::{Deserialize, Serialize};

use crate::{
    args::Globals,
    failure::{Failure, about},
    files::replace,
};

const CURRENT: &str = "current";

/// The name of a context. It is safe as the name of a file.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize)]
pub struct ContextName(String);

impl FromStr for ContextName {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<ContextName, Self::Err> {
        let is_valid = text.len() <= 64
            && text.starts_with(|c: char| c.is_ascii_alphanumeric())
            && text.chars().all(|c| c.is_ascii_alphanumeric() || "._-".contains(c));
        is_valid
            .then(|| ContextName(text.into()))
            .ok_or("expected up to 64 letters, digits, '.', '_' or '-', with a letter or a digit first")
    }
}

impl fmt::Display for ContextName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

/// The options for a connection. A context names the files of its certificates, and holds no secret itself.
#[derive(Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Context {
    /// The addresses of some nodes.
    pub endpoints: Vec<String>,
    /// The certificate of the cluster's authority.
    pub cacert: PathBuf,
    /// The user's certificate.
    pub cert: PathBuf,
    /// The key of that certificate.
    pub key: PathBuf,
    /// The zone of the user.
    pub zone: Option<String>,
}

/// The folder with the contexts of this user.
pub struct Contexts(PathBuf);

impl Contexts {
    /// Returns the contexts in the user's configuration folder.
    pub fn of_user() -> Result<Contexts, Failure> {
        let chosen = env::var_os("XDG_CONFIG_HOME").map(PathBuf::from).filter(|path| path.is_absolute());
        let base = chosen.or_else(|| Some(env::home_dir()?.join(".config")));
        base.map(|base| Contexts(base.join("duet/contexts")))
            .ok_or_else(|| Failure::failed("contexts need a home directory: set HOME or XDG_CONFIG_HOME"))
    }

    /// Returns the names of all contexts.
    pub fn names(&self) -> Result<Vec<ContextName>, Failure> {
        let entries = if_found(fs::read_dir(&self.0)).map_err(about(&self.0))?.into_iter().flatten();
        let mut names = Vec::from_iter(
            entries.filter_map(|entry| entry.ok()?.file_name().to_str()?.strip_suffix(".toml")?.parse().ok()),
        );
        names.sort();
        Ok(names)
    }

    /// Reads a context.
    pub fn read(&self, name: &ContextName) -> Result<Context, Failure> {
        let path = self.path(name);
        let text = if_found(fs::read_to_string(&path)).map_err(about(&path))?.ok_or_else(|| unknown(name))?;
        toml::from_str(&text).map_err(|error| Failure::failed(error.to_string()).context(path.display()))
    }

    /// Creates or replaces a context.
    pub fn save(&self, name: &ContextName, context: &Context) -> Result<(), Failure> {
        let text = toml::to_string(context).map_err(|error| Failure::failed(error.to_string()))?;
        fs::create_dir_all(&self.0).map_err(about(&self.0))?;
        let path = self.path(name);
        replace_file(&path, text.as_bytes(), Access::PUBLIC).map_err(about(&path))
    }

    /// Deletes a context.
    pub fn delete(&self, name: &ContextName) -> Result<(), Failure> {
        let path = self.path(name);
        let current = self.0.join(CURRENT);
        if self.current()?.as_ref() == Some(name) {
            fs::remove_file(&current).map_err(about(&current))?;
        }
        if_found(fs::remove_file(&path)).map_err(about(&path))?.ok_or_else(|| unknown(name))
    }

    /// Returns the context that commands use by default.
    pub fn current(&self) -> Result<Option<ContextName>, Failure> {
        let path = self.0.join(CURRENT);
        if !path.exists() {
            return Ok(None);
        }
        let text = fs::read_to_string(&path).map_err(about(&path))?;
        text.trim().parse().map(Some).map_err(|why| Failure::failed(why).context(path.display()))
    }

    /// Makes a context the default.
    pub fn choose(&self, name: &ContextName) -> Result<(), Failure> {
        self.read(name)?;
        replace(&self.0.join(CURRENT), format!("{name}\n").as_bytes())
    }

    /// Returns a name like this one that no context has.
    pub fn free_name(&self, like: &str) -> Result<ContextName, Failure> {
        let taken = self.names()?;
        let stem = like.parse::<ContextName>().ok().filter(|_| like.len() < 60).map_or("duet".into(), |name| name.0);
        let numbered = (2..).map(|number| format!("{stem}-{number}"));
        let mut names = [stem.clone()].into_iter().chain(numbered).map(ContextName);
        Ok(names.find(|name| !taken.contains(name)).expect("the numbers do not end"))
    }

    /// Returns the folder of all keys that were made for contexts.
    pub fn keys(&self) -> PathBuf {
        self.0.with_file_name("keys")
    }

    /// Saves the addresses of a cluster's nodes in a context that `init` or `join` has made. Its first nodes may go some day.
    pub fn follow_nodes(&self, globals: &Globals, addresses: Vec<String>) -> Result<(), Failure> {
        let Some(name) = &globals.context else { return Ok(()) };
        let mut context = self.read(name)?;
        let is_in_use = context.endpoints == globals.endpoints && context.cert.starts_with(self.keys());
        if !is_in_use || addresses.iter().all(|address| context.endpoints.contains(address)) {
            return Ok(());
        }

        // The first address may be a shorter way to a node on this machine.
        context.endpoints.truncate(1);
        context.endpoints.retain(|first| !addresses.contains(first));
        context.endpoints.extend(addresses);
        self.save(name, &context)
    }

    fn path(&self, name: &ContextName) -> PathBuf {
        self.0.join(format!("{name}.toml"))
    }
}

/// Takes the options that are missing from the named context, or else from the chosen one.
pub fn apply(mut globals: Globals) -> Result<Globals, Failure> {
    let name = match &globals.context {
        None if globals.complete().is_err() => Contexts::of_user().map_or(Ok(None), |contexts| contexts.current())?,
        named => named.clone(),
    };
    let Some(name) = name else { return Ok(globals) };
    // A script must not take a missing context for a missing key.
    let Context { endpoints, cacert, cert, key, zone } =
        Contexts::of_user()?.read(&name).map_err(|failure| Failure::usage(failure.message))?;
    if globals.endpoints.is_empty() {
        globals.endpoints = endpoints;
    }
    globals.cacert.get_or_insert(cacert);
    globals.cert.get_or_insert(cert);
    globals.private_key.get_or_insert(key);
    Ok(Globals { zone: globals.zone.or(zone), context: Some(name), ..globals })
}

fn if_found<T>(result: io::Result<T>) -> io::Result<Option<T>> {
    match result {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        result => result.map(Some),
    }
}

fn unknown(name: &ContextName) -> Failure {
    Failure::not_found(format!("the context {name} does not exist; see duet context list"))
}
