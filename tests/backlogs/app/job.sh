#!/bin/sh
# The body of every job. Arguments: LIBRARY NAME.
set -e
# Each node runs the app as another user.
umask 0
echo "$2" >>"$RESULTS/$1.started"
case $2 in
retry) [ "$(grep -c retry "$RESULTS/$1.started")" -gt 1 ] || exit 1 ;;
long*) sleep "$LONG_SECONDS" ;;
*) [ -e "$RESULTS/hurry" ] || sleep 5 ;;
esac
echo "$2" >>"$RESULTS/$1.done"
