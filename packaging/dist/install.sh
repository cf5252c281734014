#!/bin/sh
# Installs duetd and duet from the folder of this script. It starts nothing, and never touches a configuration or data.
set -eu

usage() {
    cat <<'TEXT'
usage: install.sh [--prefix FOLDER] [--systemd] [--uninstall]
  --prefix FOLDER  the place of bin/ and share/ [default: /usr/local for root, otherwise ~/.local]
  --systemd        also the units, their user, /etc/duet and larger UDP buffers; needs root
  --uninstall      removes what the same options have installed
TEXT
}

fail() {
    echo "install.sh: $1" >&2
    exit "${2:-1}"
}

if [ "$(id -u)" = 0 ]; then prefix=/usr/local; else prefix=${HOME:-}/.local; fi
systemd=
uninstall=
while [ $# -gt 0 ]; do
    case $1 in
        --prefix=*) prefix=${1#*=} ;;
        --prefix) shift && [ $# -gt 0 ] || fail "--prefix needs a folder" 2; prefix=$1 ;;
        --systemd) systemd=yes ;;
        --uninstall) uninstall=yes ;;
        -h | --help) usage && exit ;;
        *) usage >&2 && fail "unknown option $1" 2 ;;
    esac
    shift
done
case $prefix in /*) ;; *) prefix=$PWD/$prefix ;; esac
case $systemd$prefix in yes*[!A-Za-z0-9/._-]*) fail "for --systemd, the prefix may have only letters, digits and /._-" 2 ;; esac
# DESTDIR is for packagers: it goes before every path, and nothing is registered.
root=${DESTDIR:-}
[ -z "$systemd" ] || [ -n "$root" ] || [ "$(id -u)" = 0 ] || fail "--systemd needs root"
cd "$(dirname "$0")"

# Prints each file of the archive with its place.
places() {
    find bin share -type f | while read -r file; do printf '%s %s\n' "$file" "$prefix/$file"; done
    [ -z "$systemd" ] || printf '%s\n' \
        "systemd/duetd.service /etc/systemd/system/duetd.service" \
        "systemd/duet-snapshot.service /etc/systemd/system/duet-snapshot.service" \
        "systemd/duet-snapshot.timer /etc/systemd/system/duet-snapshot.timer" \
        "systemd/duet.sysusers /etc/sysusers.d/duet.conf" \
        "systemd/duet.tmpfiles /etc/tmpfiles.d/duet.conf" \
        "systemd/duet.sysctl /etc/sysctl.d/10-duet.conf"
}

if [ -n "$uninstall" ]; then
    places | while read -r _ place; do rm -f "$root$place"; done
    find share/duet share/doc/duet -depth -type d | while read -r folder; do rmdir "$root$prefix/$folder" 2>/dev/null || true; done
    echo "removed Duet from $prefix; a running duetd, its configuration and its data are still there"
    exit
fi

sha256sum -c SHA256SUMS >/dev/null || fail "the archive is damaged; fetch it again"
bin/duet --version >/dev/null || fail "these programs do not run on this machine ($(uname -sm))"
umask 022
places | while read -r file place; do
    mkdir -p "$(dirname "$root$place")" || fail "cannot write to $prefix; run as root, or choose another --prefix"
    # A running program cannot be overwritten, but it can be replaced.
    case $file in
        *.service) sed "s|/usr/bin/duet|$prefix/bin/duet|; s|/usr/share/duet|$prefix/share/duet|" "$file" >"$root$place.new" ;;
        *) cp "$file" "$root$place.new" ;;
    esac
    mv -f "$root$place.new" "$root$place"
done
if [ -n "$systemd" ] && [ -z "$root" ]; then
    systemd-sysusers /etc/sysusers.d/duet.conf
    systemd-tmpfiles --create /etc/tmpfiles.d/duet.conf
    sysctl -q -p /etc/sysctl.d/10-duet.conf || echo "the UDP buffers keep their size until the next boot" >&2
    [ ! -d /run/systemd/system ] || systemctl daemon-reload
fi

echo "installed $(bin/duet -V) in $prefix"
case :$PATH: in *:"$prefix/bin":*) ;; *) echo "add $prefix/bin to your PATH" ;; esac
if [ -n "$systemd" ]; then
    echo "next: duetd init --advertise HOST, or duetd join; see $prefix/share/doc/duet/docs/install.md"
else
    echo "try: duet demo"
fi
