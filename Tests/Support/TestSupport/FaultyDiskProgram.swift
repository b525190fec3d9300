/// The program behind `FaultyDisk`. Its arguments are the medium (a file), the file to mount the disk on, a directory
/// with its settings, a seed, and optionally a file for a `DiskRecording`.
let faultyDiskProgram = #"""
    # A disk as the one file of a FUSE file system, for a loop device. What is written stays in a volatile cache until
    # it is flushed. When the power goes, a random part of the cached sectors reaches the medium (out of order, torn
    # in mid-write), and nothing answers any more. With a recording there is no cache, and every write and flush is
    # noted in order. Protocol: linux/fuse.h, version 7.31.
    import ctypes, errno, os, random, struct, sys, time
    medium, target, control, seed = sys.argv[1:5]
    recording = open(sys.argv[5], "ab", 0) if len(sys.argv) > 5 else None
    SECTOR, BLOCK, MAX_WRITE = 512, 4096, 128 << 10
    disk = os.open(medium, os.O_RDWR)
    size = os.fstat(disk).st_size
    cache, commands, lost, is_off, chance = {}, 0, 0, False, random.Random(int(seed))

    def setting(name):
        try:
            with open(control + "/" + name) as file: return file.read().strip()
        except FileNotFoundError: return None

    def count():
        """One write or flush more. After the last that the power is to last for, it goes when there is something to
        lose; with 0 at once."""
        global commands, is_off
        limit = setting("power")
        if limit is None or is_off: return
        commands += 1
        if commands <= int(limit) or int(limit) > 0 and not cache: return
        is_off = True
        kept, share = 0, chance.random()
        is_kept = {offset: chance.random() < share for offset in cache}
        # The superblock of ext4 is two sectors with one checksum. When it is torn, nothing is mounted to be tested.
        if 1024 in cache and 1536 in cache: is_kept[1536] = is_kept[1024]
        # That of btrfs is eight.
        if cache.get(65536, b"")[64:72] == b"_BHRfS_M":
            is_kept.update(dict.fromkeys(range(65536, 65536 + BLOCK, SECTOR), is_kept[65536]))
        for offset, sector in cache.items():
            if is_kept[offset]:
                os.pwrite(disk, sector, offset)
                kept += 1
        with open(control + "/off.new", "w") as file: file.write("%d %d %d" % (commands - 1, len(cache), kept))
        os.rename(control + "/off.new", control + "/off")
        cache.clear()

    def check(kind):
        if kind == "write": count()
        if is_off or kind in (setting("fail") or "").split(): raise OSError(errno.EIO, "the disk says no")

    def read(offset, length):
        check("read")
        data = bytearray(os.pread(disk, length, offset))
        for at in range(offset, offset + len(data), SECTOR):
            if at in cache: data[at - offset:at - offset + SECTOR] = cache[at]
        return bytes(data)

    def is_metadata(offset, data):
        """Whether a write has only the superblock or blocks from a separate journal. ext4 writes those back at any time,
        for example for another process's sync(2), and aborts its journal if that fails."""
        journal = os.path.join(os.path.dirname(medium), "journal")
        if not os.path.exists(journal): return False
        with open(journal, "rb") as file: logged = set(iter(lambda: file.read(BLOCK), b"")) - {bytes(BLOCK)}
        return all(offset + at < BLOCK or bytes(data[at:at + BLOCK]) in logged for at in range(0, len(data), BLOCK))

    def write(offset, data):
        global lost
        if not (setting("fail") and is_metadata(offset, data)): check("write")
        if lost < 2 and setting("lose"):
            lost += 1
            if lost == 1: raise OSError(errno.EIO, "the disk loses this")
            time.sleep(0.3)
        if recording:
            recording.write(struct.pack("<QQ", offset, len(data)) + data)
            return os.pwrite(disk, data, offset)
        for at in range(0, len(data), SECTOR): cache[offset + at] = bytes(data[at:at + SECTOR])

    def flush():
        check("write")
        if recording: recording.write(struct.pack("<QQ", 0, 0))
        for offset, sector in cache.items(): os.pwrite(disk, sector, offset)
        cache.clear()

    def answer(opcode, body):
        if opcode == 26:  # INIT
            major, minor, ahead, flags = struct.unpack_from("<IIII", body)
            return struct.pack("<IIIIHHIIHHI28x", 7, min(minor, 31), ahead, 1 << 5, 16, 12, MAX_WRITE, 1, 0, 0, 0)
        if opcode == 3:  # GETATTR
            return struct.pack(
                "<QII6Q10I", 1, 0, 0, 1, size, size >> 9, 0, 0, 0, 0, 0, 0, 0o100600, 1, 0, 0, 0, 4096, 0)
        if opcode == 14: return struct.pack("<QII", 0, 1, 0)  # OPEN: past the page cache
        if opcode == 15:  # READ
            return read(*struct.unpack_from("<8xQI", body))
        if opcode == 16:  # WRITE
            offset, length = struct.unpack_from("<8xQI", body)
            write(offset, body[40:40 + length])
            return struct.pack("<II", length, 0)
        if opcode == 20: return flush() or b""  # FSYNC
        if opcode in (18, 25, 38): return b""  # RELEASE, FLUSH (of a descriptor), DESTROY
        raise OSError(errno.ENOSYS, "not needed")

    device = os.open("/dev/fuse", os.O_RDWR)
    libc = ctypes.CDLL(None, use_errno=True)
    options = b"fd=%d,rootmode=100000,user_id=0,group_id=0" % device
    if libc.mount(b"chunkd-test-disk", target.encode(), b"fuse", 0, options) != 0:
        sys.exit("mount: " + os.strerror(ctypes.get_errno()))
    while True:
        try: request = os.read(device, MAX_WRITE + 4096)
        except OSError as error:
            if error.errno in (errno.ENOENT, errno.EAGAIN): continue
            sys.exit(0)  # unmounted
        length, opcode, unique = struct.unpack_from("<IIQ", request)
        if opcode in (2, 36, 42): continue  # FORGET, INTERRUPT, BATCH_FORGET want no answer
        code, out = 0, b""
        try: out = answer(opcode, request[40:])
        except OSError as error: code = -error.errno
        try: os.write(device, struct.pack("<IiQ", 16 + len(out), code, unique) + out)
        except OSError as error:
            if error.errno != errno.ENOENT: raise  # who asked was killed meanwhile
    """#
