# Waits until the test process ends, then kills its servers and removes their folder.
#
# Standard input is a pipe that only the test process holds open, so `read` returns when that process
# ends for any reason.
#
# A server is recognized by its working directory, which is inside the folder. No process ids have to
# be passed to this script, so none can be missed or go stale. A server's standard input must also be
# /dev/null, which spares a developer's shell in the same folder.
trap '' HUP INT
folder=$1
read -r _

# Lists the processes that may be servers. Running `readlink` for every process is slow on a busy
# machine, so GNU find narrows the list down. Other versions of find lack these options.
candidates() {
    if find / -maxdepth 0 -lname '' -printf '' 2>/dev/null; then
        find /proc/[0-9]*/cwd -maxdepth 0 -lname "*/${folder##*/}/*" -printf '%h\n' 2>/dev/null
    else
        echo /proc/[0-9]*
    fi
}

while :; do
    found=
    for process in $(candidates); do
        case $(readlink "$process/cwd" 2>/dev/null) in
        "$folder"/*)
            if [ "$(readlink "$process/fd/0" 2>/dev/null)" = /dev/null ]; then
                kill -9 "${process#/proc/}" 2>/dev/null && found=yes
            fi
            ;;
        esac
    done
    [ "$found" ] || break
done
rm -rf "$folder"
