# The functions that lent_hosts.py calls in a POSIX shell on a lent computer.
#
# The shell has set $marker, which tells answers from whatever a login script prints.  The
# computer's directory, $place, has the computer's name, because many computers may share a home:
#
#   client-*/      a copy of BOINC's client
#   project-*/     the client's data directory for one project: its ID, cache and checkpoints
#     lock         held by the keeper, a background process that supervises the client
#     keeper       the owner of the lock, and the keeper's process ID
#     connected    exists while the owner's heartbeats arrive
#
# Runs at the same time are different projects, so each has a client of its own.
#
# A Slurm allocation has a seat in its place, and all seats share one copy; see seats.py.

umask 077
base=${XDG_CACHE_HOME:-$HOME/.cache}/pyboinc/hosts
place=$base/$(uname -n)
keeper= variables=

SILENCE=15        # After so many seconds without a heartbeat, the connection counts as lost.
MAX_DEATHS=5
UNUSED_DAYS=30
MIN_KILOBYTES=200000

answer() {
    printf '\n%s' "$marker"
    printf '\t%s' "$@"
    echo
}

fail() {
    answer failed "$(printf %s "$*" | tr '\t\n' '  ')"
    exit 1
}

# Runs a command in a subshell, and fails with the last line of its errors.
check() {
    errors=$("$@" 2>&1) || fail "cannot write to $place ($(printf %s "$errors" | tail -n 1));" \
        "free some space, or set XDG_CACHE_HOME there"
}

write() {
    printf %s "$2" > "$1.new" && mv "$1.new" "$1"
}

is_keeper() {
    [ -n "$keeper" ] && [ "/proc/$keeper/cwd" -ef "$data" ]
}

describe() {
    own=
    command -v boinccmd > /dev/null && own=$(boinc --version 2> /dev/null < /dev/null)
    answer ok "$(uname -n)" "$(uname -s)" "$(uname -m)" "$(getconf GNU_LIBC_VERSION 2> /dev/null)" \
        "$(unset OMP_NUM_THREADS OMP_THREAD_LIMIT; nproc 2> /dev/null)" "$own"
}

# prove SCRIPT ARGUMENT...: answers with the last line that the user's start script prints.
prove() {
    if [ -O "$1" ] && [ -r "$1" ]; then
        answer ok found "$(timeout 50 sh "$@" 2>&1 < /dev/null | tail -n 1 | tr '\t' ' ')"
    else
        answer ok missing
    fi
}

# use_seat NAME: takes that directory, and not the one with the computer's name.
use_seat() {
    place=$base/$1
    answer ok
}

# pass_on WORDS: gives the client and its jobs these quoted assignments.
pass_on() {
    variables=$1
    answer ok
}

enter_place() {
    for program in flock timeout tar gzip; do
        command -v $program > /dev/null || fail "it lacks the program $program; put one on the PATH there"
    done
    check mkdir -p "$place"
    # Whoever may rename one of these could put their own programs in its place.
    for directory in "${base%/*}" "$base" "$place"; do
        [ -O "$directory" ] || fail "$directory is another user's; set XDG_CACHE_HOME to your own"
        check chmod 700 "$directory"
    done
    cd "$place" || fail "$place cannot be entered; set XDG_CACHE_HOME there"
}

# claim DIRECTORY OWNER: enters that data directory.  Answers whether its client is running, and
# whether it is new.
claim() {
    enter_place
    data=$place/$1 owner=$2
    find . -maxdepth 1 -name 'project-*' ! -name "$1" -mtime +$UNUSED_DAYS \
        -exec chmod -R u+w {} \; -exec rm -rf {} \; 2> /dev/null
    if [ ! -d "$data" ]; then
        free=$(df -Pk . 2> /dev/null | { read -r _; read -r _ _ _ free _; echo "$free"; })
        [ "${free:-$MIN_KILOBYTES}" -ge $MIN_KILOBYTES ] ||
            fail "$place has only $((free / 1000)) MB free; free some space, or set XDG_CACHE_HOME there"
        check mkdir -p "$data"
    fi
    take_lock
    if [ ! -s client_state.xml ]; then
        answer ok "${keeper:+running}" new
    else
        case $(cat client_state.xml) in
            *"<code_sign_key>"*) answer ok "${keeper:+running}" used ;;
            *) answer ok "${keeper:+running}" keyless ;;
        esac
    fi
}

# Locks $data, unless this owner's keeper has outlived its connection.  Then it sets $keeper.
take_lock() {
    cd "$data" && check touch lock && exec 9>> lock
    flock -n 9
    case $? in
        0) ;;
        1) wait_for_lock || return 0 ;;
        *) fail "$place cannot be locked; set XDG_CACHE_HOME there to another disk" ;;
    esac
    keeper=
    rm -f keeper connected
}

wait_for_lock() {
    holder=
    [ -f keeper ] && read -r holder keeper < keeper
    if [ "$holder" = "$owner" ] && is_keeper; then
        exec 9>&-
        return 1
    fi
    if [ ! -e connected ]; then # its run has ended, or has lost the connection
        is_keeper && kill "$keeper"
        flock -w 20 9 && return 0
    fi
    keeper=
    fail "another of your commands is using it; wait for that one, or stop it"
}

find_other_runs() {
    if is_used_by_others; then answer ok found; else answer ok; fi
}

is_used_by_others() {
    for lock in "$place"/project-*/lock; do
        [ "$lock" -ef "$data/lock" ] || flock -n "$lock" true || return 0
    done
    return 1
}

list_downloads() {
    answer ok "$(cd "$data"/projects/*/ 2> /dev/null && echo *)"
}

# use_copy NAME: runs that copy in place of the computer's own client.
use_copy() {
    copy=$place/$1
    if [ -d "$copy" ]; then answer ok present; else answer ok missing; fi
}

# share_copy PATH: likewise, for a copy that is outside of this directory.
share_copy() {
    rm -rf "$place"/client-* # earlier versions kept one in each seat
    copy=$1
    answer ok
}

# receive_copy BYTES: answers, reads the copy from the shell's input, and answers again.
receive_copy() {
    is_used_by_others || rm -rf "$place"/client-*
    rm -rf client-new
    check mkdir client-new
    answer ok
    check unpack "$1"
    # Another run may have received it meanwhile.
    mv -T client-new "$copy" 2> /dev/null || check test -d "$copy"
    rm -rf client-new
    answer ok
}

unpack() {
    # After an error, the shell must not take the rest of the data for commands.
    head -c "$1" | { tar -xzf - -C client-new; status=$?; cat > /dev/null; exit $status; }
}

# Replaces this shell with a program of BOINC's, in the data directory.
exec_boinc() {
    program=$1
    shift
    if [ -n "$copy" ]; then
        # The loader expands $ORIGIN for each program, so no job finds these libraries.
        set -- 'LD_LIBRARY_PATH=$ORIGIN/pyboinc-libraries' "$copy/$program" "$@"
    else
        set -- "$program" "$@"
    fi
    eval "set -- $variables \"\$@\""
    cd "$data" && exec $limit env -i PATH="$PATH" HOME="$data" LANG=C.UTF-8 \
        ${TMPDIR+"TMPDIR=$TMPDIR"} \
        ${CUDA_VISIBLE_DEVICES+"CUDA_VISIBLE_DEVICES=$CUDA_VISIBLE_DEVICES"} \
        ${CUDA_DEVICE_ORDER+"CUDA_DEVICE_ORDER=$CUDA_DEVICE_ORDER"} "$@" < /dev/null 9>&-
}

control() {
    (limit="timeout 10" && exec_boinc boinccmd --unix_domain "$@") > /dev/null 2>&1
}

client_version() {
    [ -z "$copy" ] || check ln -sfn "$copy/loader" "$data/loader"
    version=$( (exec_boinc boinc --version) 2>&1) ||
        fail "BOINC's client does not run from $place ($version); set XDG_CACHE_HOME there"
    answer ok "$version"
}

# put NAME TEXT: writes a file into the data directory.
put() {
    check write "$data/$1" "$2"
    answer ok
}

# start URL SECONDS FLAG...: lets the client work, until SECONDS after the last heartbeat.
start() {
    url=$1 patience=$2
    shift 2
    if [ -z "$keeper" ]; then
        # Where the copy has no certificates of its own, the client reads this file.
        for file in /etc/ssl/certs/ca-certificates.crt /etc/pki/tls/certs/ca-bundle.crt; do
            [ -f $file ] && ln -sf $file "$data/ca-bundle.crt"
        done
        trap '' USR1 USR2 # until the keeper has set its own traps
        # Without `exec`, the keeper would hold on to the connection's descriptors.
        { exec < /dev/null > /dev/null 2>&1; keep "$@"; } &
        keeper=$!
        exec 9>&-
        check write keeper "$owner $keeper
"
    else
        kill -USR2 "$keeper" # the tunnel has another port now
    fi
    trap 'is_keeper && kill -USR2 "$keeper"' EXIT
    trap exit HUP PIPE TERM
    answer ok
}

beat() {
    is_keeper || fail "BOINC's client keeps ending; see start.txt and stdoutdae.txt in $data"
    kill -USR1 "$keeper"
    # At first there is no request.  The error would later pass for the cause of a lost connection.
    cpid=$(sed -n '/<host_cpid>/ { s/ *<[^>]*>//g; p; q; }' "$data/sched_request_"*.xml 2> /dev/null)
    answer ok "$cpid"
}

ask_for_work() {
    control --project "$url" update
    answer ok
}

stop() {
    is_keeper && kill "$keeper"
}

await_end() {
    [ -z "$keeper" ] || flock -w 20 lock true
}

remove() {
    enter_place
    owner=nobody
    for data in "$place"/project-*; do
        [ ! -d "$data" ] || take_lock
    done
    cd "$place"
    rm -rf client-* project-* 2> /dev/null || chmod -R u+w .
    exec 9>&-
    cd / && check rm -rf "$place"
    remove_free_seats
    answer ok "$place"
}

remove_free_seats() {
    is_any_held=
    for seat in "$base"/slurm-[0-9]*; do
        if mv "$seat/free" "$seat/removed" 2> /dev/null || [ -e "$seat/removed" ]; then
            chmod -R u+w "$seat"
            check rm -rf "$seat"
        elif [ -d "$seat" ]; then
            is_any_held=yes
        fi
    done
    [ -n "$is_any_held" ] || check rm -rf "$base/slurm-clients"
}

# The keeper.  USR1 is a heartbeat, USR2 says that the tunnel is gone, and TERM ends it.
keep() {
    silence=0 deaths=-1 client= network= is_ending=
    trap 'silence=0' USR1
    trap 'silence=$SILENCE network=' USR2
    trap 'is_ending=yes' TERM
    trap : HUP
    while [ -z "$is_ending" ] && [ $silence -lt $((SILENCE + patience)) ]; do
        if [ $silence -ge $SILENCE ]; then
            go_offline
        elif kill -0 "$client"; then
            go_online
        else
            deaths=$((deaths + 1))
            [ $deaths -le $MAX_DEATHS ] || break
            (exec_boinc boinc "$@") > "$data/start.txt" 2>&1 &
            client=$! network=
            : > connected
        fi
        # A signal interrupts `wait`, but not a command in the foreground.
        sleep 1 9>&- &
        wait $! && silence=$((silence + 1))
    done
    rm -f connected
    end_client
}

# Another user of this computer could take over the tunnel's port, so the client must not use it.
go_offline() {
    rm -f connected
    [ "$network" = off ] || { control --set_network_mode never 1000000 && network=off; }
}

go_online() {
    [ "$network" = on ] && return
    : > connected
    control --read_cc_config && control --set_network_mode always && network=on
    control --project "$url" update
}

end_client() {
    kill "$client"
    seconds=0
    while kill -0 "$client"; do
        seconds=$((seconds + 1))
        [ $seconds -lt 15 ] || kill -KILL "$client"
        sleep 1 9>&-
    done
}
