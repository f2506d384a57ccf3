// Lists the ICU data that the executable keeps, and rejects code that needs other data. Such code would
// pass its unit tests, which run on an unmodified Node, and then fail or crash in the executable.
//
// To use more of ICU, extend both lists here and test/build/icu-results.program.ts.

const english = ['res_index', 'root', 'en'].map((name) => `${name}.res`)

export const keptItems: readonly string[] = [
  // The names and fallbacks of locales. ICU also reads them for the machine's locale.
  ...['keyTypeData.res', 'langInfo.res', 'metadata.res', 'supplementalData.res', 'icuver.res'],
  // English dates and numbers. V8 aborts if it cannot load the currency symbols for a date format.
  ...[...english, 'en_US.res', 'pool.res', 'numberingSystems.res'],
  ...['en.res', 'root.res', 'pool.res', 'supplementalData.res'].map((name) => `curr/${name}`),
  // Time zones
  ...['zoneinfo64.res', 'timezoneTypes.res', 'metaZones.res'],
  ...[...english, 'pool.res'].map((name) => `zone/${name}`),
  // English collation
  ...[...english, 'ucadata.icu'].map((name) => `coll/${name}`),
  // Graphemes
  ...['res_index.res', 'root.res', 'char.brk'].map((name) => `brkitr/${name}`),
  // The normalization forms and Unicode properties that are not part of ICU's code
  ...['nfkc.nrm', 'nfkc_cf.nrm', 'uemoji.icu'],
  // The names of encodings, and Windows-1252. The Unicode encodings need no table.
  ...['cnvalias.icu', 'ibm-5348_P100-1997.cnv'],
]

/** The patterns apply to esbuild's output, which has double quotes and no comments. */
const unsupported = [
  /\bIntl\b(?!\.(DateTimeFormat|Collator)\("en(-US)?"|\.Segmenter\("en"\))/,
  /\.toLocale(Date|Time)?String\((?!"en(-US)?"\))/,
  /\.localeCompare\((?!([^(),]|\([^()]*\))+,\s*"en")/,
  /\bTextDecoder(Stream)?\((?!\)|"(utf-?8|utf-16[lb]e|windows-1252|latin1)")/i,
]

/** Throws if bundled code, including that of dependencies, may need data that the executable lacks. */
export function checkIcuUse(name: string, code: string): void {
  for (const pattern of unsupported) {
    const at = code.search(pattern)
    if (at < 0) continue
    throw new Error(
      `build: ${name} may need ICU data that the executable omits, at \`${code.slice(at, at + 80)}\`; name the locale "en" or a supported encoding literally, or extend scripts/build/icu-use.ts`,
    )
  }
}
