#!/bin/sh
# Installs or upgrades @{name} on this machine: install.sh [router-1|router-2|router-3|project]...
# PYTHON names the interpreter, which must not be in a home directory. Data and settings are kept.
set -eu
umask 022
cd "$(dirname "$0")"
home=/opt/@{prefix}
units=/etc/systemd/system
roles=${*:-@{roles}}

# Builds the virtual environment $built, unless it exists. Running processes keep theirs.
build() {
    built=$home/environments/$1-$(cat packages/conveyor/* packages/"$1"/* | sha256sum | cut -c1-12)
    if [ ! -e "$built/complete" ]; then
        "${PYTHON:-python@{python}}" -m venv --clear "$built"
        sh packages/install.sh "$built" conveyor "$1"
        touch "$built/complete"
    fi
}

install_router() {
    build router
    ln -sfn "$built" $home/router
    install -m 644 "units/@{prefix}-$1.service" $units
    systemctl daemon-reload
    systemctl enable --quiet "@{prefix}-$1.service"
}

install_project() {
    build project
    running=$(systemctl is-active @{prefix}.target || true)
    former=$(sed -n 's/^Wants=//p' $units/@{prefix}.target 2> /dev/null || true)
    if [ -n "$former" ]; then
        # shellcheck disable=SC2086 # one word for each unit
        systemctl stop @{prefix}.target $former
    fi
    ln -sfn "$built" $home/project
    rm -rf $home/release
    cp -R release $home/release
    chmod -R a+rX $home/release
    install -m 755 migrate $home
    for unit in $former; do rm "$units/$unit"; done
    for unit in @{units} @{prefix}.target; do
        install -m 644 "units/$unit" $units
    done
    systemctl daemon-reload
    systemctl enable --quiet @{prefix}.target
    if [ "$running" = active ]; then systemctl start @{prefix}.target; fi
}

for role in ${roles:-none}; do
    case $role in
        router-[123] | project) ;;
        *) echo "name this machine's roles: router-1, router-2, router-3 or project" >&2; exit 2 ;;
    esac
done
install -D -m 644 sysusers.conf /etc/sysusers.d/@{prefix}.conf
install -D -m 644 tmpfiles.conf /etc/tmpfiles.d/@{prefix}.conf
systemd-sysusers @{prefix}.conf
systemd-tmpfiles --create @{prefix}.conf
for file in project.env routers.env; do
    [ -e /etc/@{prefix}/$file ] || install -m 600 $file.example /etc/@{prefix}/$file
done
for role in $roles; do
    if [ "$role" = project ]; then install_project; else install_router "$role"; fi
done
echo "installed $roles; README.md has the commands that start and check them"
