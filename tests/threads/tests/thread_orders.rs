//! Runs the scenarios, one test each.

use holdfast_threads::log::scenarios;

#[test]
fn no_wake_up_is_lost() {
    scenarios::no_wake_up_is_lost();
}

#[test]
fn a_write_out_and_the_stop_of_the_log_are_both_noticed() {
    scenarios::a_write_out_and_the_stop_of_the_log_are_both_noticed();
}

#[test]
fn no_reply_is_released_beyond_the_position_that_a_deposed_master_reports() {
    scenarios::no_reply_is_released_beyond_the_position_that_a_deposed_master_reports();
}

#[test]
fn a_thread_that_sees_a_position_of_a_new_log_sees_the_truncation() {
    scenarios::a_thread_that_sees_a_position_of_a_new_log_sees_the_truncation();
}

#[test]
fn a_waiting_thread_wakes_when_a_position_moves() {
    scenarios::a_waiting_thread_wakes_when_a_position_moves();
}
