# Installs Lote on a remote if it is missing, and becomes the gateway. `bootstrap.rs` sends this
# script to the standard input of `sh`, followed by a call of `main`. It sends nothing more until a
# line of `say` asks for it, because a shell may read ahead.

# Splitting an unquoted variable then only joins its lines.
set -f

say() {
    printf '\n%s %s\n' "$marker" "$*"
}

# Arguments: the kind of failure, and its reason.
fail() {
    rm -f "$partial" 2>/dev/null
    rmdir "$folder" 2>/dev/null
    say "$1" $2
    exit 1
}

prepare_folder() {
    mkdir -p "$cache" || return
    [ -e "$folder" ] || mkdir -m 700 "$folder" || return

    # In a shared folder, another user could have created it to plant a program.
    if [ -L "$folder" ] || [ ! -O "$folder" ]; then
        echo "$folder is a link, or belongs to another user"
        return 1
    fi
    chmod 700 "$folder"
}

# Arguments: the command that decodes the input, and the size of the input.
receive() {
    head -c "$2" | $1 >"$partial" || return

    if [ "$(wc -c <"$partial")" -ne "$program_size" ]; then
        echo "the copy is incomplete"
        return 1
    fi
    chmod 700 "$partial"
}

check_runs() {
    reason=$("$1" remote gateway --help 2>&1 >/dev/null </dev/null) ||
        fail cannot-run "$(uname -sm): ${reason:-exit code $?}"
}

install_program() {
    if command -v gzip >/dev/null 2>&1; then
        say send gzip
        decode='gzip -dc'
    else
        say send plain
        decode=cat
    fi

    read -r input_size || fail cannot-write "the connection was closed"
    reason=$(receive "$decode" "$input_size" 2>&1) || fail cannot-write "$reason"
    check_runs "$partial"
    reason=$(mv -f "$partial" "$program" 2>&1) || fail cannot-write "$reason"
}

main() {
    marker=$1
    case $2 in
        /*) cache=$2 ;;
        *) cache=$HOME/$2 ;;
    esac
    folder=$cache/$3
    program=$folder/$4
    program_size=$5
    partial=$program.$$.partial

    reason=$(prepare_folder 2>&1) || {
        say cannot-write $reason
        exit 1
    }

    if [ -f "$program" ]; then
        check_runs "$program"
    else
        install_program
    fi
    exec "$program" remote gateway "$folder" "$program"
}
