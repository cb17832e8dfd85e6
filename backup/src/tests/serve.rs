//! A backup as a disk, read by the client of the crate `nbd`.

use super::Fixture;
use super::store::Fault;
use crate::error::Result;
use crate::{Disk, Manifest, Repository, Segment, Source};
use nbd::client::NbdClient;
use std::io::{self, Read as _, Seek as _, SeekFrom, Write as _};
use std::os::unix::net::UnixStream;
use types::REGION;

const SIZE_BYTES: u64 = 10 << 30;

/// A volume of 10 GiB with random data in some segments, and zeros in the others.
struct Sparse {
    segments: Vec<u32>,
    lost_offset: Option<u64>,
}

fn segment_data(number: u32) -> Vec<u8> {
    let mut data = vec![0; REGION as usize];
    fastrand::Rng::with_seed(number.into()).fill(&mut data);
    data
}

impl Source for Sparse {
    fn manifest(&self) -> Manifest {
        let snapshot_id = format!("{:?}", self.segments);
        Manifest { snapshot_id, size_bytes: SIZE_BYTES, ..Manifest::default() }
    }

    fn changed(&self, base: &str) -> Result<Option<Vec<u32>>> {
        if base.is_empty() { Ok(Some(self.segments.clone())) } else { Ok(None) }
    }

    fn read<'a>(&'a self, segments: &'a [u32]) -> Box<dyn Iterator<Item = Result<Segment>> + 'a> {
        Box::new(segments.iter().map(|number| {
            let lost = self.lost_offset.filter(|offset| offset / REGION == u64::from(*number));
            Ok(Segment { data: segment_data(*number), lost_offsets: lost.into_iter().collect() })
        }))
    }
}

fn back_up(fixture: &Fixture, segments: &[u32], lost_offset: Option<u64>) -> crate::Backup {
    let source = Sparse { segments: segments.to_vec(), lost_offset };
    fixture.repository.back_up(&[&source], false, &|_, _| ()).unwrap().remove(0).backup
}

/// Returns the client's end of a connection.
fn serve(fixture: &Fixture, backup: crate::Backup) -> UnixStream {
    let repository = Repository {
        target: fixture.repository.target.clone(),
        key: fixture.repository.key.clone(),
    };
    let disk = Disk::open(repository, backup, None).unwrap();
    let (near, far) = UnixStream::pair().unwrap();
    std::thread::spawn(move || disk.serve(far));
    near
}

struct Client(NbdClient<UnixStream>);

impl Client {
    fn connect(fixture: &Fixture, backup: crate::Backup) -> Self {
        let mut near = serve(fixture, backup);
        let export = nbd::client::handshake(&mut near, b"").unwrap();
        assert_eq!(export.size, SIZE_BYTES);
        Self(NbdClient::new(near, &export))
    }

    fn read(&mut self, offset: u64, length: usize) -> io::Result<Vec<u8>> {
        let mut data = vec![1; length];
        self.0.seek(SeekFrom::Start(offset))?;
        self.0.read_exact(&mut data)?;
        Ok(data)
    }

    fn write(&mut self, offset: u64, data: &[u8]) -> io::Result<()> {
        self.0.seek(SeekFrom::Start(offset))?;
        self.0.write_all(data)
    }

    fn has_segment(&mut self, number: u32) -> bool {
        self.read(u64::from(number) * REGION, REGION as usize).unwrap() == segment_data(number)
    }
}

#[test]
fn only_what_is_read_is_fetched_and_only_once() {
    let fixture = Fixture::with(&[]);
    let backup = back_up(&fixture, &[0, 1, 2, 1023, 1024, 5000, 5001, 10239], None);
    let before = fixture.store.bytes_read();
    let mut client = Client::connect(&fixture, backup);
    for _ in 0..2 {
        let across =
            [&segment_data(1023)[REGION as usize - 5..], &segment_data(1024)[..7]].concat();
        assert_eq!(client.read(1024 * REGION - 5, 12).unwrap(), across);
        assert!(client.has_segment(10239));
        assert_eq!(client.read(7000 * REGION, 3).unwrap(), [0; 3]);
    }
    assert_eq!((fixture.store.bytes_read() - before) / REGION, 3);
}

#[test]
fn writes_are_read_back_and_never_reach_the_target() {
    let fixture = Fixture::with(&[]);
    let mut client = Client::connect(&fixture, back_up(&fixture, &[0], None));
    let mut expected = segment_data(0);
    assert!(client.has_segment(0));
    fixture.store.set(Fault::None);
    for (offset, data) in [(4000, vec![7; 9000]), (8192, vec![0; 4096]), (8200, vec![9; 1])] {
        client.write(offset as u64, &data).unwrap();
        expected[offset..offset + data.len()].copy_from_slice(&data);
    }
    client.0.flush().unwrap();
    assert!(client.read(0, REGION as usize).unwrap() == expected);
    assert_eq!(fixture.store.set(Fault::None), 0, "requests");
}

#[test]
fn lost_and_damaged_blocks_fail_and_the_others_stay_readable() {
    let fixture = Fixture::with(&[]);
    back_up(&fixture, &[1], None);
    let packs = fixture.repository.target.list("data").unwrap();
    let pack = packs.iter().max_by_key(|pack| pack.size).unwrap().location.as_ref();
    let lost = 100 * 4096;
    let mut client = Client::connect(&fixture, back_up(&fixture, &[0, 1, 2], Some(lost)));
    let mut bytes = fixture.repository.target.get(pack).unwrap().unwrap().to_vec();
    bytes[1000] ^= 1;
    fixture.repository.target.put(pack, bytes).unwrap();

    assert_eq!(client.read(0, REGION as usize).unwrap_err().to_string(), "EIO");
    assert_eq!(client.read(REGION, 1).unwrap_err().to_string(), "EIO");
    assert!(client.read(0, lost as usize).unwrap() == segment_data(0)[..lost as usize]);
    assert!(client.has_segment(2));
    assert_eq!(client.write(lost, &[1]).unwrap_err().to_string(), "EIO");
    client.write(lost, &[1; 4096]).unwrap();
    assert_eq!(client.read(lost, 1).unwrap(), [1]);
}

#[test]
fn reading_continues_after_an_outage_and_after_pruning() {
    let fixture = Fixture::with(&[]);
    let older = back_up(&fixture, &[0, 1, 2, 3], None);
    let mut client = Client::connect(&fixture, back_up(&fixture, &[0, 1], None));
    fixture.store.set(Fault::AwayAfter(0));
    assert_eq!(client.read(0, 1).unwrap_err().to_string(), "EIO");
    fixture.store.set(Fault::None);
    assert!(client.has_segment(0));

    fixture.repository.delete(&[older]).unwrap();
    let pruned = fixture.repository.prune().unwrap();
    assert!(matches!(pruned, crate::Pruned::Freed { bytes } if bytes > REGION), "it has repacked");
    assert!(client.has_segment(1));
}

/// QEMU and nbd-client negotiate like this, but the crate `nbd` cannot.
#[test]
fn the_export_is_described_on_request_and_opened_by_the_option_go() {
    const INFO: u32 = 6;
    const GO: u32 = 7;
    const REPLY_ACK: u32 = 1;
    const REPLY_INFO: u32 = 3;
    let fixture = Fixture::with(&[]);
    let mut connection = serve(&fixture, back_up(&fixture, &[0], None));
    let mut greeting = [0; 18];
    connection.read_exact(&mut greeting).unwrap();
    let fixed_newstyle = 1_u32;
    connection.write_all(&fixed_newstyle.to_be_bytes()).unwrap();

    for option in [INFO, GO] {
        // An empty name, and no particular information.
        let data = [0; 6];
        let length = data.len() as u32;
        let request = [&b"IHAVEOPT"[..], &option.to_be_bytes(), &length.to_be_bytes(), &data];
        connection.write_all(&request.concat()).unwrap();
        let description = receive_reply(&mut connection, option, REPLY_INFO);
        assert_eq!(description[2..10], SIZE_BYTES.to_be_bytes());
        assert!(receive_reply(&mut connection, option, REPLY_ACK).is_empty());
    }
    let export = nbd::Export { size: SIZE_BYTES, ..nbd::Export::default() };
    assert!(Client(NbdClient::new(connection, &export)).has_segment(0));
}

/// Returns the data of a reply, which must be of this `kind`.
fn receive_reply(connection: &mut UnixStream, option: u32, kind: u32) -> Vec<u8> {
    let mut header = [0; 20];
    connection.read_exact(&mut header).unwrap();
    let field = |offset: usize| u32::from_be_bytes(header[offset..offset + 4].try_into().unwrap());
    assert_eq!((field(8), field(12)), (option, kind));
    let mut data = vec![0; field(16) as usize];
    connection.read_exact(&mut data).unwrap();
    data
}
