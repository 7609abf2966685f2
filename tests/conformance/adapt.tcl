# Adapts a suite of Redis or Valkey to holdfast. run.py makes the suite read this file after its own helpers.

proc lines_of {file} {
    set channel [open $file]
    set lines [split [read $channel] "\n"]
    close $channel
    return $lines
}

# run.py writes these files from the lines `code:`, `block:` and `wording:` in the folder `skipped`.
set ::unusable_words [lines_of words]
set ::unusable_blocks [lines_of blocks]
set ::other_wording [lines_of wording]

proc first_match {patterns code} {
    foreach pattern $patterns {
        if {[regexp -nocase -- $pattern $code]} { return $pattern }
    }
}

proc is_unusable_test {name code} {
    set pattern [first_match $::unusable_words $code]
    if {$pattern ne ""} { send_data_packet $::test_server_fd ignore "$name: Code: $pattern" }
    expr {$pattern ne ""}
}

# Only the innermost block is left out, so that the other tests of the outer blocks still run. A pattern that
# begins with ^ identifies one block, which may contain others.
proc is_unusable_block {code why_name} {
    upvar $why_name why
    set patterns $::unusable_blocks
    if {[regexp {\ystart_server} $code]} { set patterns [lsearch -all -inline $patterns ^*] }
    set pattern [first_match $patterns $code]
    set why "Block: $pattern"
    expr {$pattern ne ""}
}

# The suite would report a block that is left out as one line, without the names of its tests.
proc leave_out {code why} {
    foreach {all name quoted} [regexp -all -inline {\ytest\s+(?:\{([^\}]*)\}|"([^"]*)")} $code] {
        send_data_packet $::test_server_fd ignore "$name$quoted: $why"
    }
}

# In a test with other wording, each command that must fail may do so with any text after ERR.
rename assert_error suite_assert_error
proc assert_error {pattern code args} {
    set has_other_wording [search_pattern_list [regsub { in tests/.*} $::cur_test {}] $::other_wording]
    if {$has_other_wording && ![string match EXECABORT* $pattern]} { set pattern "ERR *" }
    uplevel 1 [list suite_assert_error $pattern $code {*}$args]
}

# A real restart takes the place of DEBUG RELOAD, which loads a checkpoint, and of DEBUG LOADAOF, which replays
# the log. Tests of memory limits turn off an optimisation of Redis first, for which holdfast has no switch.
rename r suite_r
proc r {args} {
    if {[string equal -nocase [lindex $args 0] debug]} {
        switch -nocase -- [lindex $args 1] {
            reload { return [restart_with_settings save] }
            loadaof { return [restart_with_settings nosave] }
            reply-copy-avoidance { return OK }
        }
    }
    suite_r {*}$args
}

proc restart_with_settings {how} {
    suite_r config rewrite
    restart_server 0 true false 1 $how
    return OK
}

# When the suite sets up a cluster, it writes to the nodes' logs, and compares a secret that only Redis has.
rename R suite_R
proc R {node args} {
    if {[regexp -nocase {^debug (log|internal_secret)} $args]} { return OK }
    if {$node == 0 && [regexp -nocase {^debug (reload|loadaof)} $args]} { return [r {*}$args] }
    suite_R $node {*}$args
}
