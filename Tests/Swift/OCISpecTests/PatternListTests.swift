import OCISpec
import Testing

@Suite struct PatternListTests {
    @Test(arguments: [
        "*.bin,*.h5", " *.bin, *.h5, ", "*.bin *.h5", "*.bin\r\n*.h5\n", #"["*.bin", "*.h5"]"#, "['*.bin','*.h5']",
        "[*.bin, *.h5]", "- *.bin\n- \"*.h5\"\n", "*.{bin,h5}", "'*.bin' '*.h5'",
    ])
    func everySpellingGivesTheSameList(text: String) { #expect(PatternList.split(text) == ["*.bin", "*.h5"]) }

    @Test(arguments: [
        "my model *.bin", "v1.0 final.bin", "a[,]b", "[ab]*.bin", "[ab]*.[ch]", "[*]", "{x}.bin", "[{]a[,]b}",
    ])
    func onePatternStaysWhole(text: String) { #expect(PatternList.split(text) == [text]) }

    @Test func aFlagKeepsANameWithAComma() {
        #expect(PatternList.split(flag: "data,v1.csv") == ["data,v1.csv"])
        #expect(PatternList.split(flag: "LICENSE,*.bin") == ["LICENSE", "*.bin"])
        #expect(PatternList.split(flag: "vocab, *.bin") == ["vocab", "*.bin"])
    }

    @Test func theManualsExample() {
        #expect(PatternList.split("*.bin, *.ot, onnx/, openvino/") == ["*.bin", "*.ot", "onnx/", "openvino/"])
        #expect(PatternList.split("*.bin onnx/ config.json") == ["*.bin", "onnx/", "config.json"])
    }
}
