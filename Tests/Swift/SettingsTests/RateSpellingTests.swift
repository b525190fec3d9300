import Settings
import Testing

@Suite struct RateSpellingTests {
    @Test(arguments: ["unlimited", "Unlimited", "NONE"])
    func noLimitIgnoresCase(text: String) { #expect(SettingUnits.rate(text) == .some(nil)) }

    @Test(arguments: ["0", "0/s", "0B/s"])
    func zeroIsRejectedWithWhatToWrite(text: String) {
        #expect(SettingUnits.rate(text) == .none)
        #expect(SettingUnits.advice(forRate: text).contains("write unlimited"))
    }
}
