# For `boot`: installs the archive, sets a node up under the real unit, and takes a snapshot by the timer's service.

tar xf /duet-*.tar.gz
./duet-*-linux/install.sh --systemd
refused() {
    reason=$1 && shift
    if "$@" 2>refusal; then exit 1; fi
    grep "$reason" refusal
}

# The unit could use neither this folder nor this port, so nothing is written.
refused /home duetd init --data-dir /home/duet
refused 443 duetd init --api-listen 127.0.0.1:443
test ! -e /etc/duet/pki

# The unit runs with data in another folder, whatever the umask is.
(umask 027 && duetd init --api --data-dir '/srv/my data' --certificate-lifetime 30s)
duet ns create orders
duet put orders 1 'two apples'
useradd --create-home ada
su ada -c 'test -r /etc/duet-ca.pem'
duetd init
duetd --config /etc/duet/duetd.toml --check-config

systemctl is-active duet-snapshot.timer
systemctl start duet-snapshot.service
duet snapshot verify /var/lib/duet-snapshots/*.duet

# The node renews its certificate within the sandbox.
cp /etc/duet/pki/node.pem first.pem
soon sh -c '! cmp -s first.pem /etc/duet/pki/node.pem'
holds

# Without its volume, the unit fails, and says why.
systemctl stop duetd
mv '/srv/my data' /srv/volume
if systemctl start duetd; then exit 1; fi
[ "$(systemctl is-active duetd)" = failed ]
logged 'Mount its disk'
mv /srv/volume '/srv/my data'
systemctl start duetd
soon holds

# The machine joins another cluster, whose first node runs without root. The earlier data folder is forgotten.
systemctl stop duetd
rm -r /etc/duet/duetd.toml /etc/duet/pki '/srv/my data'
su - ada -c '/usr/local/bin/duetd init --advertise 127.0.0.2:7500 --http off'
systemd-run --uid ada duetd --config /home/ada/.config/duet/duetd.toml
su - ada -c '/usr/local/bin/duet node invite' | duetd join
soon duet status
duet node list | grep 127.0.0.1:7400
