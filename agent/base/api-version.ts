// Versions of the Docker Engine API: which ones each part of the agent speaks, and how they compare.

/** Oldest version that is answered, and that an engine must speak. Older Traefiks are fixed at it. */
export const apiVersionMin = '1.24'

/**
 * What the agent offers at the least, however old the engine behind it is: clients of engine 29 want 1.44, and ask for
 * a service's OOM score from 1.46 on.
 */
export const apiVersionFloor = '1.46'

/** Newest version that the agent's own routes speak. */
export const apiVersionNewest = '1.52'

/** Of the agent's own container engine. */
export const ownEngineVersion = apiVersionFloor

/** Newest version in which the agent asks a Docker engine, but for single fields that need a newer one. */
export const dockerVersionMax = '1.44'

/** Newest version in which the command line asks. */
export const commandVersionMax = '1.50'

/** Negative, 0 or positive, as `a` is older than, the same as or newer than `b`: "1.9" is older than "1.41". */
export function compareVersions(a: string, b: string): number {
  // Read in place: each request compares several times.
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

/** True if the version is older than the other. */
export function isOlder(version: string, other: string): boolean {
  return compareVersions(version, other) < 0
}
