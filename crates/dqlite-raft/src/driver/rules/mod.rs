//! The rules that the driver adds to libdqlite's raft. This module has only the list and its tests.
//!
//! Each rule comes with the events that go wrong without it. A, B and C are voters, unless the
//! example says otherwise. "Raft" is libdqlite 1.18 alone. A test checks that the functions and
//! tests named here exist. Most tests play the example, in the files beside this one.
//!
//! # Elections
//!
//! ## 1. A node neither votes nor stands during its promise
//!
//! 1. A leads, and has a [lease](super::lease).
//! 2. A firewall refuses the connections of B and C to A. Both take A for dead, and their clocks
//!    skip the election timeout (rule 10).
//! 3. B wins the vote of C, and commits a write.
//! 4. A still has its lease, and answers a read without that write.
//!
//! - Code: `receive_candidate`, `may_ask_for_votes` and `may_count` in `elections.rs`
//! - Tests: `follower_supports_no_candidate_during_its_promise`,
//!   `refused_connections_elect_nobody_during_the_lease`,
//!   `restarted_voter_keeps_its_promise_when_connections_are_refused`
//!
//! ## 2. A node votes once in a term
//!
//! 1. A leads in term 5, and asks C to take over. The message is late.
//! 2. A steps down. B stands for term 6, and wins the vote of A.
//! 3. C gets the message, and stands for term 6, too.
//! 4. Raft lets A vote for the successor that it has chosen, even after another vote. B and C both
//!    lead in term 6.
//!
//! - Code: `receive_candidate` in `elections.rs`
//! - Tests: `leader_that_hands_over_gives_its_successor_no_second_vote`
//!
//! ## 3. A member votes whatever its role
//!
//! 1. A and B are voters, and C is a stand-by. A promotes C. Only B gets the entry.
//! 2. A dies. B counts three voters, so it needs the vote of C.
//! 3. C takes itself for a stand-by, and raft refuses. Without a leader, C never gets the entry.
//!
//! This is safe, because a candidate counts only the votes of the voters in its own list.
//!
//! - Code: `receive_candidate` in `elections.rs`
//! - Tests: `stand_by_votes_once_its_leader_is_silent`
//!
//! ## 4. A refusal tells a newer term
//!
//! 1. A has the longest log, and term 5. It is cut off, while B and C reach term 7 without storing
//!    an entry.
//! 2. C dies, and A returns. A refuses the pre-vote of B, whose log is shorter.
//! 3. B refuses the pre-vote of A for term 6, which is over. Raft answers with the term that was
//!    asked for, so A never learns of term 7. Neither is ever elected.
//!
//! - Code: `complete_vote` in `elections.rs`
//! - Tests: `refused_pre_vote_tells_the_newer_term`,
//!   `voter_with_the_longer_log_and_the_older_term_is_elected`
//!
//! ## 5. Each election begins with a pre-vote
//!
//! 1. C wins a pre-vote, and stands for term 6. Then it is cut off for a while.
//! 2. Raft raises the term at each timeout, without another pre-vote. C reaches term 9.
//! 3. A wins the vote of B for term 7. C returns, and answers A with term 9. A steps down.
//! 4. If C can never win, as with an old list of members, it deposes each leader in this way.
//!
//! - Code: `restart_expired_election` in `elections.rs`
//! - Tests: `candidate_asks_for_pre_votes_again_after_a_timeout`,
//!   `candidate_that_cannot_win_raises_its_term_once`
//!
//! ## 6. A node that still hands over does not take over
//!
//! 1. A asks B to take over, but C wins. Raft keeps the transfer of A open until its timeout.
//! 2. C hands over to A, and A wins.
//! 3. Raft refuses entries during a transfer, also the first one of the new term. It takes that for
//!    a fatal error, and A stops.
//!
//! - Code: `may_take_over` in `elections.rs`
//! - Tests: `node_takes_over_only_when_its_own_transfer_has_ended`
//!
//! ## 7. Only voters get an uncommitted term, or an uncommitted change of the members
//!
//! 1. A, B, C and D are voters. A demotes D. Only D gets the entry.
//! 2. A dies. B and C still count four voters, so each needs the vote of D.
//! 3. D has the longest log, and refuses both. It never stands, because it is no voter. Three of
//!    four nodes run, and elect nobody.
//!
//! The first entry of a term has the same effect on a stand-by that a former leader has promoted.
//!
//! - Code: `may_replicate` in `elections.rs`
//! - Tests: `three_of_four_voters_elect_a_leader_after_an_interrupted_demotion`,
//!   `two_of_three_voters_elect_a_leader_after_an_interrupted_promotion`
//!
//! ## 8. The only voter begins a new term
//!
//! 1. A is the only voter, and B is a stand-by. A sends entry 10 of term 3, and crashes before it
//!    has stored the entry itself.
//! 2. A starts again. Raft lets the only voter lead without an election, still in term 3.
//! 3. A writes another entry 10 of term 3. B takes it for the one that it has, and their data
//!    differ from then on.
//!
//! - Code: `begin_own_term` in `elections.rs`
//! - Tests: `only_voter_begins_a_new_term_if_it_has_another_member`
//!
//! ## 9. A node with a bad disk lets the others lead
//!
//! 1. The disk of A is full. Its timeout ends first, and it wins.
//! 2. A cannot store the first entry of its term, and steps down.
//! 3. This repeats whenever A is first, although B and C could commit without A.
//!
//! A node that cannot write does not stand. One with a doubtful disk waits for the others first.
//!
//! - Code: `disk_allows_candidacy` and `may_take_over` in `elections.rs`
//! - Tests: `node_with_a_bad_disk_stands_late_or_never`
//!
//! ## 10. Raft's clock runs slowly for a busy node, and skips for a dead one
//!
//! 1. A leads, and its thread needs two seconds for a huge entry. It sends no heartbeat meanwhile.
//! 2. The timeouts of B and C end, and they elect B.
//! 3. The transaction fails with an unknown outcome. Its repetition deposes B in the same way.
//!
//! A longer timeout would delay each failover instead. Any clock is safe: it decides when an
//! election begins, not who wins. Promises and the lease use another clock.
//!
//! - Code: `excuse` and `skip` in `dqlite-node/src/replica/clock.rs`, behind
//!   [`Host::now`](crate::Host::now)
//! - Tests: `explained_silence_counts_little`, `skipped_time_counts_once`,
//!   `killed_leader_is_replaced_without_an_election_timeout`
//!
//! # The log
//!
//! ## 11. A follower confirms and commits only up to its matched index
//!
//! 1. A has entries 5 and 6 of term 2, which were never committed.
//! 2. B leads in term 3, and has committed other entries 5 and 6.
//! 3. B sends A a part of its log that ends with entry 4, and the commit index 6.
//! 4. The message fits, so raft takes all that A has stored for the log of B. A applies its own
//!    entries 5 and 6, and tells B that it has those of B.
//!
//! - Code: `matched_index` and `receive_entries` in `receive.rs`; `complete_answer` in `send.rs`
//! - Tests: `follower_confirms_and_commits_only_what_a_message_has_matched`,
//!   `entries_of_a_former_leader_never_count_as_those_of_its_successor`
//!
//! ## 12. A message for an upstream node reaches an entry of the leader's term
//!
//! 1. A is an upstream node, which lacks rule 11. It has uncommitted entries 5 and 6 of term 2.
//! 2. B leads in term 3. Raft would send its whole log, but the driver cuts the message after
//!    entry 4.
//! 3. A applies its own entries 5 and 6, as in rule 11. An entry of term 3 would have removed them.
//!
//! - Code: `choose_entry_count` in `send.rs`; `entries_to_send` in `followers.rs`
//! - Tests: `only_upstream_gets_all_entries_of_former_leaders_in_one_message`
//!
//! ## 13. A log that has dropped its first entry is not empty
//!
//! 1. A sends the new member B the entries 1 to 20. It repeats the message before B answers.
//! 2. B applies the entries, takes a snapshot, and drops entry 1.
//! 3. The copy arrives. Raft finds no entry 1, and appends all twenty again, as 21 to 40.
//!
//! - Code: `skip_compacted` in `receive.rs`
//! - Tests: `copy_of_the_first_message_is_not_appended_to_a_compacted_log`
//!
//! ## 14. No entry is replaced while an append is unfinished
//!
//! 1. C gets entry 5 from A, and its write is slow.
//! 2. B leads next, and replaces the entry. Then A leads again, and sends its entry 5 again.
//! 3. The first write ends. Raft finds the entry in its log, and counts it as stored.
//! 4. The last write ends, and raft counts the entry again. C confirms entry 6, which it lacks.
//!
//! - Code: `postpone_truncation` in `receive.rs`
//! - Tests: `entry_is_replaced_only_after_its_write`
//!
//! ## 15. A former leader takes its unsent entries back
//!
//! 1. A leads, and sends entry 5. B gets it, but the message for C waits for a stalled stream.
//! 2. C leads next, and A replaces the entry. The waiting message keeps the entry in memory.
//! 3. B leads next, and sends A that entry 5 again. Raft reuses the entry that it still has, and
//!    puts it into the wrong place of its log.
//!
//! - Code: `has_outdated_data` in `send_queue.rs`
//! - Tests: `former_leader_keeps_no_entries_for_a_stalled_stream`
//!
//! ## 16. A leader believes a member that has less than it has confirmed
//!
//! 1. A leads. B confirms entry 100.
//! 2. The machine of B is restored from an image with 60 entries. B rejects each message.
//! 3. Raft takes a rejection of a confirmed entry for a late one, and ignores it. Until the next
//!    term, B gets nothing that it can use, and counts as up to date.
//!
//! - Code: `notice_lost_log` in `lost_log.rs`
//! - Tests: `member_that_has_lost_confirmed_entries_gets_them_again`
//!
//! ## 17. A failed append is not undone once it has had an effect
//!
//! 1. A leads, and sends entry 7 while it writes the entry itself.
//! 2. B and C store the entry. That is a majority, so A commits and applies it.
//! 3. The write of A fails. Raft removes the entry from its log, although the state has it.
//!
//! The node stops instead, and gets the entry from the next leader after its restart. If the write
//! has only lacked space, it first gets the space that is reserved for the next snapshot.
//!
//! - Code: `can_undo_appends` in `write_queue.rs`
//! - Tests: `failed_append_stops_a_leader_only_if_the_entry_is_committed`,
//!   `append_that_followers_have_committed_gets_the_reserve`
//!
//! ## 18. Raft is told that each message was sent
//!
//! 1. A has just been elected, and its log begins after a snapshot. B lacks only one entry.
//! 2. The stream to B breaks under the first message.
//! 3. After a failed message, raft goes back to the last entry that B has confirmed in this term.
//!    There is none, so B gets a whole snapshot.
//!
//! - Code: `return_message` in `libdqlite/loans.rs`
//! - Tests: `lost_message_does_not_send_the_leader_back_to_its_first_entry`
//!
//! ## 19. Raft gets no message on which it would abort
//!
//! 1. A votes for B in term 6. Its machine is restored from an image, and it votes for C, too.
//! 2. B and C both lead in term 6, and send each other heartbeats.
//! 3. Raft asserts that a leader gets no entries of its own term. Both processes end.
//!
//! The same holds for a vote that nobody has asked for. An entry that the state machine refuses
//! would stop the node later, and again after each restart.
//!
//! - Code: `check_message` in `receive.rs`
//! - Tests: `second_leader_of_a_term_and_an_unasked_vote_are_refused`,
//!   `a_foreign_entry_does_not_enter_the_log`
//!
//! ## 20. The leader's snapshot waits for the node's own writes
//!
//! 1. C has fetched the snapshot of A, which has taken an hour.
//! 2. C is just writing a snapshot of its own, so raft drops the message of A.
//! 3. C has to fetch the snapshot again.
//!
//! C does not even begin a fetch during its own snapshot, which takes space on the disk.
//! The snapshot also waits for all appends, because it removes their entries; see rule 14.
//!
//! - Code: `hold_snapshot` and `deliver_snapshot` in `incoming_snapshot.rs`
//! - Tests: `snapshot_of_the_leader_waits_for_an_own_one`
//!
//! # Leading
//!
//! ## 21. A new leader serves only after it has applied its log
//!
//! 1. A commits a write, answers its client, and dies. B has the entry, but not the commit index.
//! 2. B is elected. Raft calls it the leader at once, before it has applied the entry.
//! 3. The client reads from B, and misses its own write.
//!
//! - Code: `establish` in `leader.rs`
//! - Tests: `elected_node_leads_only_after_it_has_applied_its_log`
//!
//! ## 22. A new leader commits an entry before it changes the members
//!
//! 1. A, B, C and D are voters. A promotes E. Only E gets the entry.
//! 2. B wins the votes of C and D, and removes A at once. B and C are a majority of the remaining
//!    three, so they commit without D.
//! 3. A wins the votes of D and E, a majority of its five. It replaces what B has committed.
//!
//! - Code: `change_after_barrier` in `changes.rs`
//! - Tests: `a_new_leader_commits_an_entry_before_it_changes_the_members`
//!
//! ## 23. A barrier begins after its request
//!
//! 1. A leads, and sends a barrier. B stores it, but the answer is late.
//! 2. C wins the vote of B, and commits a write.
//! 3. A client asks A for a barrier. Raft lets it share the one that is still pending.
//! 4. The answer of B arrives, and commits the barrier. The client reads without the write.
//!
//! - Code: `lead` in `leader.rs`
//! - Tests: `barriers_share_an_entry_but_not_one_that_began_before_them`
//!
//! ## 24. After a failed transfer, the lease needs a new commit
//!
//! 1. A asks C to take over. The message is late, the transfer times out, and A renews its lease.
//! 2. C gets the message. B votes for C in spite of its promise, because A has chosen C.
//! 3. C commits a write. A still has its lease, and answers a read without that write.
//!
//! - Code: `suspend_lease` in `lease.rs`
//! - Tests: `lease_returns_after_a_failed_transfer_only_with_a_commit`
//!
//! ## 25. The promotion of a silent member ends soon
//!
//! 1. A and B are voters. A begins to promote the spare C, which has just died.
//! 2. Raft waits 50 s for C to catch up, and refuses all other changes of the members meanwhile.
//! 3. So A cannot promote another node, and meanwhile the cluster survives no further failure.
//!
//! - Code: `limit_promotion` in `promotion.rs`
//! - Tests: `promotion_of_a_silent_member_ends_after_three_election_timeouts`
//!
//! ## 26. Differences are written only while each member answers that it wants them
//!
//! 1. A leads. C stops, and its machine gets an upstream node.
//! 2. A and B commit a million entries with differences, because C has known them. Then B dies, and
//!    A restarts, so that A no longer knows which entries are committed.
//! 3. C returns, and A needs it for a majority. No snapshot has an uncommitted entry, so C needs
//!    gigabytes of whole pages before anything commits.
//!
//! So the last answer of an absent member does not count. Such a member then lacks only the
//! differences of the moment in which it has left.
//!
//! - Code: `common_differences` in `differences.rs`
//! - Tests: `differences_are_written_only_while_each_member_wants_them`
//!
//! ## 27. A member that refuses differences gets a snapshot, or the same entry with whole pages
//!
//! 1. A leads, and proposes an entry with differences. B dies and C stops before they store it.
//! 2. C returns as an upstream node. If it gets the entry, it refuses the message or stops.
//! 3. If it gets nothing, the entry never commits, although A and C are a majority.
//!
//! - Code: `plan_delivery` in `differences.rs`
//! - Tests: `member_that_refuses_differences_gets_a_snapshot_in_their_place`,
//!   `majority_with_an_older_member_commits_an_entry_with_differences`
//!
//! ## 28. A silent member is not sent the same entries again and again
//!
//! 1. A dies, and B is elected. B commits 100,000 small entries, which all fit into its log.
//! 2. Raft collects all entries since the election for each heartbeat to A.
//! 3. That takes a large part of each heartbeat interval, and all commits wait meanwhile.
//!
//! - Code: `stop_repeating_entries` in `send.rs`
//! - Tests: `silent_member_gets_few_entries_and_all_when_it_returns`
//!
//! # Pressure
//!
//! ## 29. A slow node has a longer election timeout
//!
//! 1. All disks need 0.4 s for a sync, and A dies.
//! 2. B stands. C stores its vote, and answers after 0.4 s.
//! 3. B has given that election up by then. So does each later candidate, although B and C could
//!    commit.
//!
//! The same happens if all machines are short of CPU. [`crate::patience`] has the numbers.
//!
//! - Code: `adapt_election_timeout` in `timeouts.rs`
//! - Tests: `late_follower_waits_longer_for_its_leader_until_it_is_calm`
//!
//! ## 30. A term and its vote take one sync
//!
//! 1. B stands. Raft stores the term, and then the vote.
//! 2. C gets the request, and does the same. The election has taken four syncs in a row.
//!
//! So a term is stored with its vote, or else before anything can show it. A crash before that sync
//! loses a term of which nobody knows.
//!
//! - Code: `begin_term` and `store_new_term` in `disk.rs`
//! - Tests: `term_and_vote_take_one_sync`, `term_without_a_vote_is_stored_before_its_answer`
//!
//! ## 31. A slow leader that has stepped down is soon elected again
//!
//! 1. All nodes are short of CPU, and their timeouts have grown to 5 s. A misses the answers of B
//!    and C once, and steps down.
//! 2. A stands after up to 10 s. B and C refuse, because they still take A for their leader.
//! 3. A is alive and busy, so its silence hardly counts for them (rule 10). Nobody is elected.
//!
//! So A stands at once, and repeats its request, which a promise may have dropped (rule 1). And the
//! request of a leader for a later term proves that it leads no more.
//!
//! - Code: `stand_again`, `repeat_pre_vote` and `receive_candidate` in `elections.rs`
//! - Tests: `slow_leader_stands_at_once_after_it_has_stepped_down`,
//!   `follower_supports_its_own_leader_for_a_later_term`
//!
//! ## 32. A slow node that gives a pre-vote lets that candidate go first
//!
//! 1. A is dead, and each message between B and C takes a second.
//! 2. B asks for pre-votes. Before its answer arrives, C asks, too. Each grants the other's.
//! 3. Both vote for themselves. The next attempt comes after seconds, and often ends the same way.
//!
//! - Code: `give_way` in `elections.rs`
//! - Tests: `of_two_slow_candidates_one_goes_first`
//!
//! # Read permits
//!
//! [`crate::read_permit`] has the invariants. In each example, C holds a permit and is cut off.
//!
//! ## 33. A commit waits for the holders
//!
//! 1. A and B store entry 8. Raft commits it, and A answers its client.
//! 2. The client reads on C, whose permit still lasts, and misses its own write.
//!
//! - Code: `limit_answer` and `release_commits` in `grants.rs`
//! - Tests: `commit_waits_for_the_report_of_a_holder_or_for_the_end_of_its_grant`,
//!   `answer_that_was_held_does_not_count_after_a_rejection`
//!
//! ## 34. A holder drops its permit before it says anything in a later term
//!
//! 1. B wins term 6, and only its heartbeat reaches C. C answers.
//! 2. B takes the answer for the end of the permit, and commits entry 8 without C.
//! 3. C still reads under its permit of term 5, or takes a late grant of that term.
//!
//! - Code: `drop_permit` in `read_permit.rs`
//! - Tests: `permit_ends_with_its_term_and_a_late_grant_counts_for_nothing`
//!
//! ## 35. A new leader inherits the grants
//!
//! 1. A hands over to B, which takes a few milliseconds.
//! 2. B knows nothing of the grant of A, and commits entry 8 with A.
//! 3. C misses the entry until its permit ends.
//!
//! - Code: `inherit_grants` in `grants.rs`
//! - Tests: `new_leader_waits_for_each_member_but_its_predecessor`,
//!   `successor_of_a_leader_without_grants_waits_for_nobody`
//!
//! ## 36. The members change only while no grant is in force
//!
//! 1. A makes C a spare, and then hands over to B.
//! 2. A spare has no permit, so B does not wait for C. But C has not heard of its new role.
//!
//! Raft commits that change only after the report of C. But B counts a change before its commit.
//!
//! - Code: `change` and `submit_waiting_changes` in `changes.rs`
//! - Tests: `change_of_the_members_waits_for_the_end_of_the_grants`
//!
//! ## 37. No grant outlasts the lease if a successor might not inherit it
//!
//! 1. B stops, and returns as an upstream node. A has not heard of that yet.
//! 2. A dies. Its lease has 40 ms left, and its grant 110 ms.
//! 3. Among five voters, B wins without C, and commits at once.
//!
//! So A asks for longer promises while a voter is silent. It grants nothing while a voter is an
//! upstream node, and a transfer to such a voter fails while a grant is in force.
//!
//! - Code: `inherits_until` and `prepare_successor` in `grants.rs`
//! - Tests: `silent_voter_lengthens_the_lease_and_an_earlier_version_ends_the_grants`
//!
//! # Restored machines
//!
//! ## 38. No leader replaces an entry that this node knows as committed
//!
//! 1. C is down. A and B commit the entries 6 to 55, and stop.
//! 2. The machine of B is restored from an image with 5 entries. B and C elect B.
//! 3. A returns, and raft has forgotten its commit index. It replaces the last copy of the entries
//!    by those of B, or by a snapshot.
//!
//! So a node keeps a [history](dqlite_log::CommitHistory) of its commits in a file. It compares
//! each message of a leader with that history. A snapshot tells too little, so the host also
//! [compares](crate::Raft::agrees_with) the history of each node that opens a stream.
//!
//! - Code: `is_from_rival` and `publish_history` in `divergence.rs`
//! - Tests: `restarted_node_keeps_committed_entries_from_a_leader_that_lacks_them`,
//!   `restarted_node_lets_a_leader_replace_uncommitted_entries`

#[cfg(test)]
mod permit_tests;
#[cfg(test)]
pub(super) mod scripted_node;
#[cfg(test)]
mod tests;
