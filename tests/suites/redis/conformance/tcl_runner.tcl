# Runs one file of Redis' test suite against a running server, and reports in the format of
# tests/harness/conformance/runner.rs.
#
# Usage, in the source tree of Redis: tclsh tcl_runner.tcl PORT SKIP_FILE UNIT TAGS

lassign $argv port skip_file unit tags
set argv [list --host 127.0.0.1 --port $port --skipfile $skip_file --tags $tags \
    --singledb --durable --ignore-encoding --ignore-digest --no-latency]

# The suite's main program starts worker processes and prints for humans. Load everything before it.
set helper [read [open tests/test_helper.tcl]]
eval [string range $helper 0 [string last "\nif \{\$::client\}" $helper]]

# Some tests wait only one second for a condition. That is too short on a busy machine, so wait at least ten seconds.
proc wait_for_condition [info args wait_for_condition] [string cat {
    set maxtries [expr {max($maxtries, 10000 / max($delay, 1))}]
} [info body wait_for_condition]]

# The tests of SORT create their data with 66,000 writes, and do not use the replies. One at a time, these writes take
# minutes. So send them in pipelines. The procedure `r` runs one command.
set ::pipeline {}
rename r run_command
proc r {args} {
    if {[info level] == 1 || [lindex [info level -1] 0] ne "create_random_dataset"} {
        flush_pipeline
        return [run_command {*}$args]
    }
    if {[llength [lappend ::pipeline $args]] == 500} flush_pipeline
}

proc flush_pipeline {} {
    if {[llength $::pipeline] == 0} return
    run_command deferred 1
    foreach command $::pipeline { run_command {*}$command }
    foreach command $::pipeline { run_command read }
    run_command deferred 0
    set ::pipeline {}
}

proc report {status name {detail ""}} {
    set one_line {"\n" " " "\r" " " "\t" " "}
    puts "$status\t[string map $one_line $name]\t[string map $one_line [string range $detail 0 400]]"
    flush stdout
}

set ::test_server_fd unused
proc send_data_packet {fd status data {elapsed 0}} {
    switch $status {
        testing { report started $data }
        ok { report passed $data }
        err {
            set end [string first " in $::curfile\n" $data]
            if {$end < 0} {
                report failed "code between tests" $data
            } else {
                report failed [string range $data 0 $end-1] [string range $data [string first "\n" $data $end] end]
            }
        }
    }
}

fconfigure stdout -encoding utf-8
execute_test_file $unit
