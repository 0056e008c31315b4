//! Every target, with inputs that are always the same, and with those that once broke one.

use ashlar_fuzz::{Mutator, PARSERS, TARGETS, Target, target};

/// Inputs that once violated a property, with their target.
const FOUND: [(&str, &[u8]); 2] = [
    (
        "lifecycle",
        b"<LifecycleConfiguration><Rule><Status>Enabled</Status><Prefix>\0</Prefix>\
          <Expiration><Days>1</Days></Expiration></Rule></LifecycleConfiguration>",
    ),
    (
        "websites",
        b"<WebsiteConfiguration><IndexDocument><Suffix>index</Suffix></IndexDocument>\
          <ErrorDocument><Key>a\0</Key></ErrorDocument></WebsiteConfiguration>",
    ),
];

fn hold(name: &str, inputs: usize) {
    let Target { seeds, run, .. } = target(name).expect("it is there");
    seeds().iter().for_each(|input| run(input));
    let mutator = Mutator::new(1, seeds());
    (0..inputs).for_each(|_| run(&mutator.next_input()));
}

#[test]
fn no_stored_value_says_something_else_when_it_is_written_again() {
    hold("stored", 20_000);
}

#[test]
fn no_message_between_nodes_says_something_else_when_it_is_written_again() {
    hold("frames", 20_000);
}

#[test]
fn no_damaged_row_breaks_its_reader_and_every_one_is_seen() {
    hold("rows", 400);
}

#[test]
fn a_damaged_backup_is_refused_or_has_the_rows_that_were_saved() {
    hold("snapshots", 400);
}

#[test]
fn no_command_breaks_apply() {
    hold("commands", 500);
}

#[test]
fn c4_a_page_is_what_a_naive_list_shows_behind_the_last_one() {
    hold("lists", 2_000);
}

#[test]
fn any_k_cells_give_the_others() {
    hold("cells", 1_000);
}

#[test]
fn a_damaged_disk_reads_no_wrong_byte() {
    hold("shards", 100);
}

#[test]
fn a_damaged_log_reads_no_other_entry() {
    hold("log", 100);
}

#[test]
fn no_request_is_a_mistake_of_the_server() {
    hold("requests", 1_000);
}

#[test]
fn parsers_withstand_mutated_input() {
    PARSERS.iter().for_each(|target| hold(target.name, 2_000));
}

#[test]
fn what_was_found_once_is_not_found_again() {
    for (name, input) in FOUND {
        (target(name).expect("it is there").run)(input);
    }
    assert_eq!(TARGETS.len(), 10, "a new target has a test of its own");
}
