// Which Skep this is. The build writes both into the executable; run from source there is neither.

declare const SKEP_VERSION: string | undefined
declare const SKEP_COMMIT: string | undefined

/** The version of package.json, or "0.0.0-source". */
export const version: string = typeof SKEP_VERSION === 'string' ? SKEP_VERSION : '0.0.0-source'

/** The first 12 digits of the git commit, with "-dirty" if files differed from it, or "source". */
export const commit: string = typeof SKEP_COMMIT === 'string' ? SKEP_COMMIT : 'source'

/** Node, and those of its libraries that read what clients of ports 80 and 443 send. */
export function libraryVersions(): Readonly<Record<'NodeVersion' | 'OpenSSL' | 'Nghttp2', string>> {
  const { openssl, nghttp2 = '' } = process.versions
  return { NodeVersion: process.version, OpenSSL: openssl, Nghttp2: nghttp2 }
}

/**
 * The highest state level that this agent knows: raised by whoever adds a kind of object, or a field
 * whose loss would hurt (core/store/level.ts).
 */
export const stateLevel: number = 3

/** What an agent names in its hello if it knows that level; all know the first. */
export function levelFeature(level: number): string {
  return `state-${level}`
}

/** Those that this agent names. */
export const levelFeatures: readonly string[] = Array.from({ length: stateLevel - 1 }, (_, index) =>
  levelFeature(index + 2),
)
