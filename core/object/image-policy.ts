// Defines the labels with which a service follows an image tag or a version pattern, and what the
// service remembers about its automatic updates.

import type { ServiceId } from '../base/id.ts'
import type { Labels } from './meta.ts'

/** The value is "tag", or a version pattern such as "1.4.*-alpine". */
export const imagePolicyLabel = 'skep.update'
/** The value is a cron expression for the times at which the leader asks the registry. */
export const imageScheduleLabel = 'skep.update.schedule'

/** This record is kept outside the spec, because a rollback replaces the spec. */
export interface ImageUpdates {
  /** The digests that were rolled back and are not tried again, oldest first. */
  readonly rejected: readonly string[]
  /** The latest automatic update that failed. */
  readonly rollback?: ImageRollback
  /** Present while the checks for a new image fail or are skipped. */
  readonly failedCheck?: {
    readonly sinceMs: number
    readonly reason: string
    readonly isSkipped?: true
    /** The new image is another major version of a database, so that waiting does not help. */
    readonly isHeld?: true
  }
}

export interface ImageRollback {
  readonly atMs: number
  readonly failedImage: string
  readonly restoredImage: string
  readonly reason: string
}

/** The leader rejects both commands with `conflict` if the spec has changed since `specVersion`. */
export type ImagePolicyCommand =
  /** Starts an automatic update to an image that has a tag and a digest. */
  | {
      readonly type: 'service.follow'
      readonly id: ServiceId
      readonly specVersion: number
      readonly image: string
      /** Removes the service's own credentials, so that the nodes pull with the cluster's login. */
      readonly isOwnLoginRefused?: true
    }
  /** Records why a check for a new image failed or was skipped. Without `fault`, the checks work again. */
  | {
      readonly type: 'service.checked'
      readonly id: ServiceId
      readonly specVersion: number
      readonly fault?: string
      readonly isSkipped?: true
      readonly isHeld?: true
    }

/** Returns "tag", a version pattern, or undefined if the service does not follow its image. */
export function imagePolicyOf(labels: Labels): string | undefined {
  return labels[imagePolicyLabel] || undefined
}

/** Reports whether the text is a tag in which exactly one star stands for a version. */
export function isVersionPattern(text: string): boolean {
  return text.split('*').length === 2 && /^\w[\w.-]{0,127}$/.test(text.replace('*', '0'))
}

/** Returns the numbers that the pattern's star stands for, or undefined if the tag does not match. */
export function versionOf(pattern: string, tag: string): readonly bigint[] | undefined {
  const [prefix = '', suffix = ''] = pattern.split('*')
  if (!tag.startsWith(prefix) || !tag.endsWith(suffix)) return undefined
  const version = tag.slice(prefix.length, tag.length - suffix.length)
  return /^\d+(\.\d+)*$/.test(version) ? version.split('.').map(BigInt) : undefined
}

/**
 * Reports whether the tag is a later version in the same numbering as `current`. Tag lists also
 * contain build numbers, dates and commit IDs that consist only of digits.
 */
export function isLaterVersion(pattern: string, current: string, tag: string): boolean {
  const next = versionOf(pattern, tag)
  const running = next && versionOf(pattern, current)
  if (next === undefined || running === undefined || compare(next, running) <= 0) return false
  const at = next.findIndex((number, index) => number !== running[index])
  const isMajor = at === 0 && !/\d\.\*/.test(pattern)
  if (isMajor && next.length === 1 && running.length > 1) return false
  // A year has four digits, and a commit ID has seven. Only a later position may hold a build number.
  const digits = String(next[at]).length
  return digits < (isMajor ? 4 : 7) || digits <= String(running[at] ?? 0).length + 1
}

/** Sorts tags that match the pattern, with the highest version first. */
export function sortByVersion(pattern: string, tags: readonly string[]): readonly string[] {
  return tags
    .map((tag) => ({ tag, version: versionOf(pattern, tag) ?? [] }))
    .sort((a, b) => compare(b.version, a.version))
    .map(({ tag }) => tag)
}

/** A missing number is lower than zero, so that 1.4.0 is preferred to the moving tag 1.4. */
function compare(a: readonly bigint[], b: readonly bigint[]): number {
  const at = a.findIndex((number, index) => number !== b[index])
  return at < 0 ? a.length - b.length : Number((a[at] ?? -1n) - (b[at] ?? -1n))
}
