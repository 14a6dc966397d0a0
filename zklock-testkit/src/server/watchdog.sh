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

while :; do
    found=
    for process in /proc/[0-9]*; do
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
