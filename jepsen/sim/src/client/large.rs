//! Objects of several stripes, whose shards are streamed in both directions.

use super::Client;
use crate::options::Options;

const KEY: &str = "large";
const MIB: usize = 1 << 20;

impl Client {
    pub(super) async fn stream_large_objects(mut self, options: Options) {
        while !self.world.is_safety_over() {
            let gateway = self.dice.index(options.gateways.into());
            if !self.seen.contains_key(KEY) || self.dice.percent(25) {
                // Above 9 MiB, a shard of 4+2 takes several disk requests.
                let least = self.dice.pick(&[MIB, MIB, 9 * MIB]);
                let length = least + self.dice.index(3 * MIB);
                self.put_of(gateway, KEY, length).await;
            } else if self.dice.percent(60) {
                self.get(gateway, KEY).await;
            } else {
                self.slice(gateway, KEY).await;
            }
            tokio::time::sleep(self.dice.millis(0, 600)).await;
        }
    }
}
