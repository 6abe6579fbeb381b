# The look that all plots of the benchmark share. The other scripts load it, so run them from the repository's root.

set terminal svg size 960,540 font "sans-serif,13" background "white"
set datafile separator comma
set border 3 linecolor "#888888"
set tics nomirror
set grid ytics linecolor "#dddddd" linetype 1
set xrange [0:*]
set autoscale xfixmax
