import Glibc

/// The descriptors 0 to 2.
package enum StandardStreams {
    /// Opens /dev/null in place of each of these descriptors that is closed. Otherwise the next file that is opened
    /// would get such a number, and messages would be written into that file. Call before anything is opened.
    package static func open() {
        while true {
            let file = Glibc.open("/dev/null", O_RDWR)
            guard file > STDERR_FILENO else {
                if file < 0 { return }
                continue
            }
            close(file)
            return
        }
    }

    /// Writes a line to standard error. For use before there is a log.
    package static func complain(_ message: String) { write(message + "\n", to: STDERR_FILENO) }

    /// Writes all of a text, and waits while the other side takes nothing. Returns the error that ended the attempt.
    @discardableResult
    package static func write(_ text: String, to descriptor: Int32) -> Int32? {
        var text = text
        return text.withUTF8 { bytes in
            var done = 0
            while done < bytes.count {
                let count = Glibc.write(descriptor, bytes.baseAddress.map { $0 + done }, bytes.count - done)
                if count > 0 {
                    done += count
                } else if errno == EAGAIN {
                    var poll = pollfd(fd: descriptor, events: Int16(POLLOUT), revents: 0)
                    _ = Glibc.poll(&poll, 1, -1)
                } else if errno != EINTR {
                    return errno
                }
            }
            return nil
        }
    }
}
