#!/bin/sh
# Adds up the counts in the folder `parts`.
set -e

awk '{ total[$2] += $1 } END { for (word in total) print total[word], word }' parts/* > counts.txt
