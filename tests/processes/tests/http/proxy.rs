//! A real nginx or HAProxy in front of the nodes, with default settings.

use std::{
    fs::{self, File},
    net::{Ipv4Addr, TcpStream},
    process::{Child, Command},
};

use anyhow::{Context, Result, ensure};
use duet_kit::{Port, installed, until};
use tempfile::TempDir;

use super::Served;

#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) enum ProxyKind {
    Nginx,
    Haproxy,
}

/// A proxy that spreads requests over nodes without TLS. Its clients need a user. It ends with this value.
pub(super) struct Proxy {
    pub(super) url: String,
    command: Command,
    child: Child,
    port: Port,
    folder: TempDir,
}

impl Proxy {
    pub(super) fn nginx(served: &Served) -> Result<Proxy> {
        Proxy::start(ProxyKind::Nginx, &served.urls)
    }

    /// Starts a proxy in front of some URLs, and waits until it listens.
    pub(super) fn start(kind: ProxyKind, urls: &[String]) -> Result<Proxy> {
        let nodes: Option<Vec<_>> = urls.iter().map(|url| url.strip_prefix("http://")).collect();
        let nodes = nodes.context("the proxy needs nodes without TLS")?;
        let port = Port::claim()?;
        let listen = format!("127.0.0.1:{}", port.number());

        let (program, arguments, config) = match kind {
            ProxyKind::Nginx => ("nginx", "-p . -e stderr -c config", nginx_config(&listen, &nodes)),
            // Without `-n`, HAProxy reserves memory for as many connections as the system allows.
            ProxyKind::Haproxy => ("haproxy", "-n 400 -f config", haproxy_config(&listen, &nodes)),
        };
        let folder = TempDir::with_prefix("duet-proxy-")?;
        fs::write(folder.path().join("config"), config)?;
        let log = File::create(folder.path().join("log"))?;

        let mut command = Command::new(installed(program)?);
        command.args(arguments.split(' ')).current_dir(&folder).stdout(log.try_clone()?).stderr(log);
        let child = command.spawn()?;

        let mut proxy = Proxy { url: format!("http://{listen}"), command, child, port, folder };
        proxy.wait_until_listening()?;
        Ok(proxy)
    }

    /// Starts the proxy again at the same address, so that it forgets which nodes have failed.
    pub(super) fn restart(&mut self) -> Result<()> {
        self.stop();
        self.child = self.command.spawn()?;
        self.wait_until_listening()
    }

    fn wait_until_listening(&mut self) -> Result<()> {
        until("the proxy listens", || {
            let log = self.folder.path().join("log");
            ensure!(self.child.try_wait()?.is_none(), "the proxy has ended: {}", fs::read_to_string(log)?);
            Ok(TcpStream::connect((Ipv4Addr::LOCALHOST, self.port.number())).is_ok())
        })
    }

    fn stop(&mut self) {
        self.child.kill().and_then(|()| self.child.wait()).ok();
    }
}

impl Drop for Proxy {
    fn drop(&mut self) {
        self.stop();
    }
}

/// Returns the smallest configuration that keeps nginx in one process and in its folder.
fn nginx_config(listen: &str, nodes: &[&str]) -> String {
    let servers = String::from_iter(nodes.iter().map(|node| format!("server {node}; ")));
    format!(
        "daemon off;
        master_process off;
        pid pid;
        events {{}}
        http {{
            access_log off;
            client_body_temp_path body;
            proxy_temp_path proxy;
            fastcgi_temp_path fastcgi;
            uwsgi_temp_path uwsgi;
            scgi_temp_path scgi;
            upstream duet {{ {servers} }}
            server {{
                listen {listen};
                location / {{ proxy_pass http://duet; }}
            }}
        }}"
    )
}

/// Returns a configuration with the timeouts of Debian's package. HAProxy itself has none.
fn haproxy_config(listen: &str, nodes: &[&str]) -> String {
    let servers = String::from_iter((1..).zip(nodes).map(|(id, node)| format!("server node{id} {node} check\n")));
    format!(
        "listen duet
            mode http
            bind {listen}
            timeout connect 5s
            timeout client 50s
            timeout server 50s
            {servers}"
    )
}
