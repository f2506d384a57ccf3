// Computes the suffix that keeps names distinct after they have been shortened or simplified.

/** Returns the 8 hex digits of FNV-1a. The result must never change, because deployed names contain it. */
export function hashName(name: string): string {
  let hash = 0x811c9dc5
  for (let at = 0; at < name.length; at++) hash = Math.imul(hash ^ name.charCodeAt(at), 0x01000193)
  return (hash >>> 0).toString(16).padStart(8, '0')
}
