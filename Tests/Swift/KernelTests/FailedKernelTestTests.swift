import ChunkCore
import LinuxSystem
import TestSupport
import Testing

/// On a sound kernel, only a test that goes wrong shows that the gate runs it and acts on its result.
@Suite(.enabled(if: KernelRequirement.shouldRun, "\(KernelRequirement.comment)"))
struct FailedKernelTestTests {
    @Test func aKernelThatCannotBeTestedIsNotTrusted() throws {
        let scratch = try ScratchDirectory("untested")
        // `whole` is the first file that the kernel test opens. With -D the gate keeps the process ID.
        let script = """
            #!/bin/sh
            exec strace -D -f -o /dev/null -P whole -e inject=openat,openat2:error=EIO \
            '\(Programs.path("chunkgate"))' "$@"

            """
        let program = scratch.appending("chunkgate")
        try Directory.replaceFile(program + ".text", Array(script.utf8))
        // Another process writes the executable, so that no child of this one can hold it open (ETXTBSY).
        try Command.run("install", program + ".text", program)
        let gate = try RunningGate(scratch, program: program)
        defer { gate.killAndUnmount() }
        #expect(try gate.connect().counters()[.kernelDefect] == KernelDefect.untested.rawValue)
    }
}
