// Defines the Docker Engine API versions that each part of the agent supports, and compares
// versions.

/**
 * The oldest API version that the agent serves. An engine must support this API version or a newer
 * one. Support for this version is still needed, because older releases of Traefik always use it.
 */
export const apiVersionMin = '1.24'

/** The API version that the agent and the built-in engine offer, even if Docker is older. */
export const apiVersionNewest = '1.52'

/**
 * The version of the response to a request without a version, unless the node's Docker is newer.
 * It does not rise with `apiVersionNewest`, because such clients cannot ask for an older format.
 */
export const apiVersionDefault = '1.46'

/**
 * The newest API version that the agent normally uses in requests to Docker. A request uses a newer
 * version only if one of its fields requires that.
 */
export const dockerVersionMax = '1.44'

/** The newest version that the agent's CLI uses in requests. */
export const commandVersionMax = '1.50'

/**
 * Returns a negative number, 0 or a positive number if `a` is older than, equal to or newer than
 * `b`. "1.9" is older than "1.41".
 */
export function compareVersions(a: string, b: string): number {
  // Scanning the strings is faster than splitting them. Speed matters because every API request
  // compares versions several times.
  for (let left = 0, right = 0; left < a.length || right < b.length; ) {
    const [leftEnd, rightEnd] = [endOfPart(a, left), endOfPart(b, right)]
    const difference = Number(a.slice(left, leftEnd)) - Number(b.slice(right, rightEnd))
    if (difference !== 0) return difference
    left = leftEnd + 1
    right = rightEnd + 1
  }
  return 0
}

function endOfPart(version: string, from: number): number {
  const dot = version.indexOf('.', from)
  return dot < 0 ? version.length : dot
}

/** Reports whether `version` is older than `other`. */
export function isOlder(version: string, other: string): boolean {
  return compareVersions(version, other) < 0
}
