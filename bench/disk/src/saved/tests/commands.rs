//! fio's options count in each of their spellings.

use super::*;

const NOT_DURABLE: &str = "uses --sync_file_range, which makes nothing durable";

/// The results of a job `log` that has only writes, after `command`.
fn writes_after(command: &str) -> String {
    format!("{command}\n{}", OLD.split_once('\n').unwrap().1.replace("iops=25", "iops=4000"))
}

#[test]
fn sync_file_range_is_never_fit() {
    for command in [
        "$ fio --name=mytest --sync_file_range=write:1",
        "$ fio --name mytest --sync_file_range write:1",
        "# /usr/bin/fio -sync_file=write:1 \\\n  -name 'mytest'",
        "$ fio --sync_f write:1",
        "$ fio --sync_file_range=write:1 --directory=/mnt/fio --filename /mnt/fio --name=mytest",
        "[global]\nname=all\nsync_file_range=write:1\ndirectory = /mnt/fio\n[mytest]",
        "[first]\nsync_file_range=write:1\nname=mytest",
        "[global]\nsync_file_range=write:1\n[other]\n[mytest]\n$ fio job.fio",
        "[mytest]\r\nsync_file_range = write:1\r\n",
        "# [mytest]\n# sync_file_range=write:1",
    ] {
        assert!(summary(format!("{command}\n{TEXT}")).contains(NOT_DURABLE), "{command}");
    }
    for other in [
        "[mytest]\n; sync_file_range=write:1\n#sync_file_range=write:1\n# sync_file_range=write:1",
        "[other]\nsync_file_range=write:1\n[mytest]",
        "$ fio --sync_file_range write:1 --name other\n$ fio --name mytest",
    ] {
        assert_eq!(summary(format!("{other}\n{TEXT}")), summary(TEXT), "{other}");
    }
}

#[test]
fn synchronous_writes_are_judged() {
    for command in [
        "$ fio --name=log --sync 1",
        "$ fio --name log --sync=dsync",
        "$ docker run --name tester image fio --sync=1 --name=log",
        "$ cat job.fio\n[log]\nsync=dsync\n$ fio job.fio",
        "[global]\nsync=1\n\n[log]\nrw=write",
    ] {
        expect(&writes_after(command), [Fit; 2], "p99 450 us");
    }
    for command in [
        "[log]\n; sync=1",
        "[global]\nsync=1\n[log]\nsync=0",
        "[log]\n[global]\nsync=1",
        "$ fio --name log --sync 1\n$ fio --name log",
        "$ fio --name log --name other --sync 1",
    ] {
        assert!(summary(writes_after(command)).contains("no latencies of syncs"), "{command}");
    }
}

#[test]
fn each_job_of_a_file_has_its_own_options() {
    let results = &TEXT[TEXT.find("mytest: (groupid").unwrap()..TEXT.find("Run status").unwrap()];
    let second = results.replace("mytest", "second");
    let text = format!("[mytest]\n[second]\nsync_file_range=write:1\n$ fio job.fio\n{results}{second}");
    assert!(summary(&text).contains(&format!("job 2 (second) {NOT_DURABLE}")), "{}", summary(&text));
}
