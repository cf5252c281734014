# For `boot`: installs /duet.deb, and configures, starts, reloads, kills, upgrades, removes and purges Duet.

# Installed: there are a user, folders, and an enabled unit that does not run. The package changes no buffers that the operator
# has set. A container has none of its own, so the test replaces the files of the kernel.
buffers=/proc/sys/net/core
mount -t tmpfs buffers "$buffers"
echo 212992 > "$buffers/rmem_max"
echo 16777216 > "$buffers/wmem_max"
echo 'net.core.rmem_max = 134217728' > /etc/sysctl.d/20-net.conf
dpkg -i /duet_*.deb
[ "$(cat "$buffers/rmem_max") $(cat "$buffers/wmem_max")" = '134217728 16777216' ]
id duet
[ "$(stat -c '%U:%G %a' /etc/duet)" = 'root:duet 750' ]
[ "$(systemctl is-enabled duetd)" = enabled ]
systemd-analyze verify --man=no duetd.service
test -s /usr/share/man/man8/duetd.8.gz -a -s /usr/share/man/man5/duetd.toml.5.gz -a -s /usr/share/man/man1/duet-ns-switch.1.gz
test -s /usr/share/bash-completion/completions/duetd -a -s /usr/share/zsh/vendor-completions/_duet
test -s /usr/share/doc/duet/docs/command-line.md*
duetd --print-config | cmp - /etc/duet/duetd.toml

# Not configured: systemd skips the unit without an error.
systemctl start duetd
[ "$(systemctl show -P Result -P ActiveState duetd | tr '\n' ' ')" = 'exec-condition inactive ' ]
logged 'is still the example'

# With a wrong configuration: the daemon refuses to start, and systemd does not try again.
echo 'nod_id = 1' > /etc/duet/duetd.toml
if systemctl start duetd; then exit 1; fi
logged 'duetd.toml:1:1: unknown key `nod_id`; did you mean `node_id`?'
[ "$(systemctl is-active duetd)" = failed ]

# Configured.
duet pki init --cluster prod
duet pki issue --node 1 --hosts 127.0.0.1 --out node
duet pki issue --client admin --role admin --out admin
for file in pki/ca.pem node.pem node.key; do install -g duet -m 640 "$file" /etc/duet/; done
cat > /etc/duet/duetd.toml <<CONFIG
node_id = 1
cluster = "prod"
[tls]
ca = "ca.pem"
cert = "node.pem"
key = "node.key"
[[founders]]
id = 1
address = "127.0.0.1:7400"
CONFIG
export DUET_ENDPOINTS=127.0.0.1:7400 DUET_CACERT=pki/ca.pem DUET_CERT=admin.pem DUET_KEY=admin.key

# Started: the daemon has reported READY, serves requests, resets the watchdog and shows its status.
systemctl start duetd
soon duet ns create orders
duet put orders 1 'two apples'
holds
[ "$(stat -c '%U %a' /var/lib/duet)" = 'duet 700' ]
# The sandbox shows the amount of memory. Otherwise the cache would have only 64 MiB.
logged 'cache_bytes=[1-9][0-9]\{8\}'
soon alive 0
soon alive "$(systemctl show -P WatchdogTimestampMonotonic duetd)"
soon says '^ready; [1-9] strong'

# Reloaded: the log level changes. A wrong configuration changes nothing.
printf '[log]\nlevel = "info,duet_node=debug"\n' >> /etc/duet/duetd.toml
systemctl reload duetd
soon logged 'directives="info,duet_node=debug"'
cp /etc/duet/duetd.toml good
echo 'loud = 1' >> /etc/duet/duetd.toml
systemctl reload duetd
soon logged 'unknown key `log.loud`'
# Each line in the journal has its priority.
journalctl -u duetd -p err --no-pager > errors
grep -q 'unknown key `log.loud`' errors
if grep -q 'opened the store' errors; then exit 1; fi
cp good /etc/duet/duetd.toml

# Killed: systemd starts the daemon again, and the data is still there.
before=$(systemctl show -P MainPID duetd)
kill -9 "$before"
soon holds
[ "$(systemctl show -P MainPID duetd)" != "$before" ]

# Upgraded: there is another process with the same data and configuration.
before=$(systemctl show -P MainPID duetd)
echo '# as it was worded before' >> /usr/share/duet/duetd.toml
dpkg -i /duet_*.deb
soon holds
[ "$(systemctl show -P MainPID duetd)" != "$before" ]
cmp good /etc/duet/duetd.toml

# Stopped: the daemon obeys the signal and stops cleanly.
systemctl stop duetd
[ "$(systemctl show -P Result duetd)" = success ]
logged 'stopped'
systemctl start duetd

# Removed: the daemon does not run. Configuration and data stay.
dpkg -r duet
[ "$(systemctl is-active duetd)" != active ]
test ! -e /usr/bin/duetd -a ! -e /usr/lib/systemd/system/duetd.service -a -e /etc/duet/duetd.toml -a -d /var/lib/duet/db
# Purged: the package's configuration is gone. Keys and data stay.
dpkg -P duet
test ! -e /etc/duet/duetd.toml -a -e /etc/duet/node.key -a -d /var/lib/duet/db -a ! -e /usr/share/duet
if find /etc/systemd /var/lib/systemd/deb-systemd-helper-* -name '*duetd*' | grep .; then exit 1; fi
rm -r /etc/duet /var/lib/duet

# An unchanged example is replaced by that of the next version. Without keys and data, a purge leaves nothing behind.
dpkg -i /duet_*.deb
echo '# as it was worded before' | tee -a /usr/share/duet/duetd.toml >> /etc/duet/duetd.toml
dpkg -i /duet_*.deb
duetd --print-config | cmp - /etc/duet/duetd.toml
dpkg -P duet
test ! -e /etc/duet -a ! -e /var/lib/duet
