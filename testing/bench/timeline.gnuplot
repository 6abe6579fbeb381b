# Draws the rate and the p99 of three lasting rows over time, from the file that `tercet-bench --timeline` writes
# with `--setups defaults,redis-trio`.
#
#   gnuplot -c testing/bench/timeline.gnuplot timeline.csv > docs/timeline.svg

rows = "ycsb-a even sessions"
array titles = ["Half SET, Zipfian keys", "95 % GET, even keys", "Sessions that live 10 s"]
# Gnuplot cuts a quoted text at its first comma, so the commas are taken out of the systems' names.
data = "< sed 's/, / /' '".ARG1."'"
array systems = ["Tercet 4 workers", "Redis 7.2 trio WAITAOF", "one Redis appendfsync always"]
array names = ["Tercet", "three durable Redis", "one durable Redis"]
array colors = ["#1f5fc4", "#2a9d8f", "#c8452c"]
# The file's columns per_second and p99_ms. Its first four are the row, the system, the round and the second.
array columns = [5, 7]
array axes = ["Commands per second", "p99, ms"]

load "testing/bench/style.gnuplot"
set xtics 15

# Returns the value of a column, or NaN if the line belongs to another row or system.
figure(row, kind, number) = strcol(1) eq row && strcol(2) eq systems[kind] ? column(number) : NaN

set multiplot layout 2,3 margins 0.09,0.98,0.17,0.93 spacing 0.07,0.08
do for [axis = 1:2] {
    do for [nth = 1:3] {
        set title (axis == 1 ? titles[nth] : "")
        set ylabel (nth == 1 ? axes[axis] : "")
        set xlabel (axis == 2 ? "Seconds" : "")
        set yrange [0:*]
        if (axis == 2 && nth == 2) { set key at screen 0.53,0.03 center vertical maxrows 1 } else { unset key }
        plot for [kind = 1:3] data \
            using (figure(word(rows, nth), kind, 4)):(figure(word(rows, nth), kind, columns[axis])) \
            with lines linewidth 2 linecolor rgb colors[kind] title names[kind]
    }
}
unset multiplot
