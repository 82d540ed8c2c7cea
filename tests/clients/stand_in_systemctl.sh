#!/bin/bash
# Plays systemctl for Lote's units, on a machine made of namespaces. It honours their users, variables and commands.
set -e
verb=$1
unit=${!#}
state=/run/units
mkdir -p $state
file=$(ls {/etc,/usr/local/lib}/systemd/system/"$unit" 2>/dev/null | head -1)

value() { [ -z "$file" ] || sed -n "s/^$1=-\?//p" "$file"; }

main_process() {
    local id=$(cat "$state/$unit.pid" 2>/dev/null || echo 0)
    if [ -e "/proc/$id" ]; then echo "$id"; else echo 0; fi
}

start() {
    [[ $unit = *.service && $(main_process) = 0 ]] || return 0
    local user=$(value User)
    local script="set -a; $(value Environment)
        [ ! -e $(value EnvironmentFile) ] || . $(value EnvironmentFile)
        exec setpriv --reuid ${user:-root} --regid ${user:-root} --clear-groups $(value ExecStart)"
    env -i PATH="$PATH" sh -c "$script" </dev/null >"$state/$unit.log" 2>&1 &
    echo $! >"$state/$unit.pid"
    [ "$(value Type)" != oneshot ] || wait $!
}

stop() {
    [ "$(main_process)" = 0 ] || kill "$(main_process)"
    until [ "$(main_process)" = 0 ]; do sleep 0.05; done
}

case "$verb $2" in
    "show --property=MainPID") main_process ;;
    "show --property=FragmentPath") echo "$file" ;;
    "show --property=UnitFileState") [ ! -e "$state/$unit.enabled" ] || echo enabled ;;
    show*) value "${2#*=}" ;;
    enable*) cp "$file" "$state/$unit.enabled" ;;
    disable*) rm -f "$state/$unit.enabled" ;;
    start*) start ;;
    stop*) stop ;;
    restart*) stop; start ;;
    daemon-reload* | is-system-running*) ;;
    *) echo "the stand-in cannot: $*" >&2; exit 1 ;;
esac
