//! Explains the cost of a standby: the workload then runs under a lease, so it depends on the relays that vote on it.

use postroad_cluster::workload::limits::VOTERS_MIN;

/// `voters` lists the names of the voting relays, which may not have been chosen yet.
pub(in crate::cli::workload) fn describe_tradeoff(workload: &str, voters: &[&str]) -> String {
    let condition = if voters.len() < VOTERS_MIN {
        "a majority of the relays that vote on its lease. Without that majority".to_owned()
    } else {
        let needed = voters.len() / 2 + 1;
        let too_many = voters.len() - needed + 1;
        format!("{needed} of the relays {}. If {too_many} of them are down", voters.join(", "))
    };
    format!(
        "To prevent two owners from writing at the same time, {workload} runs only while its owner can reach \
         {condition}, it stops even if the owner is healthy. Without a standby, it would keep running"
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn fencing_warning_lists_relays_and_how_many_failures_stop_the_workload() {
        let relays = ["a", "b", "c", "d", "e"];
        for (count, expected) in [
            (0, "can reach a majority of the relays that vote on its lease. Without that majority, it stops"),
            (3, "can reach 2 of the relays a, b, c. If 2 of them are down, it stops"),
            (4, "can reach 3 of the relays a, b, c, d. If 2 of them are down, it stops"),
            (5, "can reach 3 of the relays a, b, c, d, e. If 3 of them are down, it stops"),
        ] {
            let price = describe_tradeoff("shop", &relays[..count]);
            assert!(price.contains(expected), "{price}");
        }
    }
}
