//! The public Rust paths of the released commits. This file stops compiling if one is removed.

#![allow(unused_imports, deprecated, reason = "the items only have to exist")]

use ashlar::adoption::{Adopted, Adoption, adopt};
use ashlar::audit::{
    AuditReport, Auditor, CanStop, Count, DOMAINS, Domain, Durability, Histogram, Margins,
    ObjectStanding, ShardCounts, SilentDisk,
};
use ashlar::backup::{
    Manifest, Restored, SavedFile, keep_deleted, restore, restore_to, save, verify,
};
use ashlar::backup_stream::send;
use ashlar::bucket_profile::{AskProfile, HeldAs, ProfileReport, ProfileWish, Redundancy};
use ashlar::bucket_usage::{BucketUsage, BucketsReport, SetQuota};
use ashlar::config::{
    AdminConfig, AuditSection, DataSection, Founder, Founding, InternalConfig, JoinConfig,
    MetaSection, NodeConfig, RANGES_DEFAULT, S3Config,
};
use ashlar::demo::{Demo, DemoFacts, DemoNode, DemoWish, kill as _, lay_out, root_key, start_node};
use ashlar::disk_add::{Addition, add};
use ashlar::disk_change::{ChangeDisks, DiskStep, DisksChange, foresee_drain, slots_on};
use ashlar::disk_replace::{Replacement, WayOut, foresee, replace, strike_off};
use ashlar::identity::{Identity, NodeDir, RootKey};
use ashlar::jobs::{ChangePause, JobsReport, ListedJob, NodeJobs};
use ashlar::kept_map::newest;
use ashlar::membership::{Enlisted, MembershipService, enlist, issue_token};
use ashlar::meta_check::{RangeReport, VersionsReport};
use ashlar::node::RunningNode;
use ashlar::node_removal::{InTheWay, Next, clear_the_way, look, strike_off_node};
use ashlar::operator::{Leaders, Member, Overview, SplitRange, door, node_named};
use ashlar::process::{
    allow_open_files, kill, runs, spawn, stream_memory, terminate, wait_ended, wait_ready,
};
use ashlar::replica_change::{ChangeReplicas, is_done};

macro_rules! methods {
    ($owner:ident, $($name:ident),+) => {
        $(const _: () = { let _method = $owner::$name; };)+
    };
}

methods!(Auditor, pass, report);
methods!(Margins, of);
methods!(Durability, unreadable_without);
methods!(AuditReport, left_in);
methods!(CanStop, judge, can, needs_new_count);
methods!(Manifest, bytes);
methods!(NodeConfig, load, on_disks, at, meta_dir, address, check, has, name, profile);
methods!(Founder, id);
methods!(DemoFacts, load, save, node_mut);
methods!(Demo, start, stop);
methods!(WayOut, step);
methods!(Identity, new, anew, node);
methods!(RootKey, generate);
methods!(
    NodeDir,
    open,
    identity,
    set_identity,
    boot,
    raise,
    root_key,
    set_root_key,
    authority,
    set_authority,
    credentials,
    set_credentials,
    security_of,
    address_of,
    beside,
    set_address,
    members,
    set_members,
    seeds,
    set_seeds,
    known_disks,
    set_known_disks,
    disks_reached,
    set_disks_reached,
    added_disks,
    set_added_disk,
    founding,
    set_founding,
    security
);
methods!(RangeReport, is_right);
methods!(
    RunningNode,
    start,
    ready,
    not_ready,
    failure,
    until_failed,
    new_root_key,
    describe,
    node,
    client,
    backend,
    herald,
    meta,
    auditor,
    data,
    stop
);
methods!(InTheWay, of, reasons, next);
methods!(Overview, copied_bytes, disks_in, answer_of);
methods!(
    Member,
    of,
    at,
    beside,
    overview,
    audit,
    replicas,
    replicas_and_leaders,
    change_replicas,
    verify_range,
    apply_versions,
    end_sparing,
    split_range,
    buckets,
    jobs,
    change_pause,
    set_quota,
    bucket_profile,
    merge_range,
    change_disks,
    offered_disk,
    add_disk
);

/// The paths that commit 6d50f151 added.
mod commit_6d50f151 {
    use ashlar::audit::{Assessment, OrphanPolicy};
    use ashlar::config::{MasterKeyConfig, SignOnConfig};
    use ashlar::demo_sites::{NAMES, cluster_dirs, kill, lay_out_second, start};
    use ashlar::disk_change::KEEP_ATTACHED;
    use ashlar::node::bootstrap::node_directory;
    use ashlar::operator::Leaders;
    use ashlar::operator::detach::wait;
}

/// The paths that commit ff765750 added.
mod ff765750 {
    use ashlar::audit::{AuditService, Auditor};
    use ashlar::backup::download::fetch;
    use ashlar::backup::{adoption, stream};
    use ashlar::bucket_profile::{ask, set_class};
    use ashlar::bucket_usage::buckets;
    use ashlar::config::paths::{expand_all, expand_one};
    use ashlar::config::secrets::{from_env, read};
    use ashlar::config::{AuditLogConfig, MetaSection};
    use ashlar::disk_change::{OfNode, change_disks};
    use ashlar::identity::{RootKey, root_key};
    use ashlar::jobs::{change_pause, gather, own};
    use ashlar::meta_check::{verify_range, versions};
    use ashlar::node::RunningNode;
    use ashlar::node::bootstrap::{Bootstrap, Initialised, default_name, enforce, initialise};
    use ashlar::node_removal::wait_until_empty;
    use ashlar::operator::select::{
        disk_named, disks_of_node, draining_of_node, node_named, range_named,
    };
    use ashlar::operator::stop_check::can_stop;
    use ashlar::operator::views::{
        NO_FINDING, buckets as _, disks, jobs, nodes, ranges, replicas, status_of, versions as _,
    };
    use ashlar::operator::{Member, disk_add, disk_replace, node_removal};
    use ashlar::replica_change::change_replicas;

    methods!(Auditor, new, service, report_and_fingerprint, youngest, tolerance, recent);
    methods!(AuditService, into_server);
    methods!(MetaSection, peer_addresses);
    methods!(RootKey, from_env, from_env_or_random);
    methods!(
        RunningNode,
        start_server,
        serves,
        until_directory_lost,
        is_directory_lost,
        describe_storage,
        reload_certificates,
        auth
    );
    methods!(Member, through, api);
}
