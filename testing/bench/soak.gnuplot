# Draws the latency, the memory, the disk space and the probe of the row `soak` over time, from the file that
# `tercet-bench --only soak --timeline` writes.
#
#   gnuplot -c testing/bench/soak.gnuplot soak.csv > soak.svg

array columns = ["p99_ms", "frontends_mib", "workers_mib", "databases_mib", "wal_mib", "probe_ms"]
array titles = ["p99 of each five seconds, ms", "Memory of the frontends, MiB", "Memory of the workers, MiB", \
    "Tables and indexes, MiB", "Write-ahead logs, MiB", "The probe of the machine, ms"]

load "testing/bench/style.gnuplot"
unset key

set multiplot layout 2,3 margins 0.08,0.98,0.11,0.92 spacing 0.07,0.14
do for [nth = 1:|columns|] {
    set title titles[nth]
    set xlabel (nth > 3 ? "Minutes" : "")
    # On a linear scale, the latency during a fault would flatten all the rest.
    if (nth == 1) { set logscale y; set yrange [*:*] } else { unset logscale y; set yrange [0:*] }
    plot ARG1 using (column("second") / 60):(column(columns[nth])) with lines linecolor rgb "#1f5fc4"
}
unset multiplot
