#!/bin/sh
# Counts the words of input.txt.
set -e
export LC_ALL=C

tr -cs A-Za-z '\n' < input.txt | tr A-Z a-z | sed '/^$/d' | sort | uniq -c > counts.txt

# Real tasks take time. Without this, the job would be over before the demo kills the leader.
sleep 1
