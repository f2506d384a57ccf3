// Recognizes the labels that a user meant for Skep, and says how to correct a label that is misspelled
// or in the wrong place.

import { closestName } from '../base/similar.ts'
import { movedFamilyOf } from '../object/label-families.ts'
import { type LabelPlace, labelRowAt, labelsAt, labelsWhere, labelTable } from './label-table.ts'

/** Describes the places to which a user is sent. */
const destinations: Readonly<Partial<Record<LabelPlace, string>>> = {
  service: 'a service (--label, or deploy.labels in a Compose file)',
  volume:
    "a volume that a service mounts (--mount volume-label=, or the volume's labels in a Compose file)",
  secret: 'a secret',
  config: 'a config',
  cluster: 'the cluster ("agent swarm update")',
  node: 'a node ("agent node update --label-add")',
}

/** Maps the words that users try to the labels that they mean. */
const synonyms: readonly (readonly [written: RegExp, meant: string])[] = [
  [/^skep\.(domains?|hostname)(?=\.|$)/, 'skep.host'],
  [/^skep\.backups?$/, 'skep.backup.schedule'],
  [/^skep\.cron$/, 'skep.schedule'],
]

const publicLabels = labelsWhere(({ isInternal }) => isInternal !== true)

/** Reduces the variants of a name, such as SKEP_HOST or one with "io." before it, to the same text. */
function skeleton(label: string): string {
  return label.toLowerCase().replace(/^io\.|[^a-z0-9]/g, '')
}

const bySkeleton = new Map(publicLabels.map((label) => [skeleton(label), label]))

/** Reports whether the label begins with "skep." in any case, or is a variant of a known label. */
export function isMeantForSkep(label: string): boolean {
  return /^\s*skep\./i.test(label) || (/skep/i.test(label) && bySkeleton.has(skeleton(label)))
}

/**
 * Returns a clause that explains how to correct a label that is not valid in this place, or
 * undefined if Skep has no similar label.
 */
export function labelAdvice(label: string, place: LabelPlace): string | undefined {
  if (labelTable.get(label)?.isInternal) return 'it is reserved for Skep, so remove it'
  if (labelTable.has(label) && place === 'container' && movedFamilyOf(label))
    return 'it belongs on the service (--label), to which "agent stack deploy" moves it if it is valid and deploy.labels has no other value'
  if (labelTable.has(label)) return `it belongs on ${destinationsOf(label)}`
  const meant = meantLabel(label, place)
  if (meant === undefined) return undefined
  const isHere = labelRowAt(meant, place) || (place === 'container' && movedFamilyOf(meant))
  const where = isHere ? '' : `, which belongs on ${destinationsOf(meant)}`
  return `did you mean ${meant}${where}?`
}

function destinationsOf(label: string): string {
  const places = labelTable.get(label)?.places ?? []
  return places.flatMap((place) => destinations[place] ?? []).join(' or on ')
}

export function meantLabel(label: string, place: LabelPlace): string | undefined {
  const name = synonyms.reduce(
    (text, [written, meant]) => text.replace(written, meant),
    label.trim().toLowerCase(),
  )
  // Comparing two names is expensive, and a stack can repeat a mistake in thousands of services.
  const near = publicLabels.filter(
    (each) => each.startsWith(name) || Math.abs(each.length - name.length) <= 2,
  )
  // A user may leave out the middle of a name, such as "host" or "volume".
  const ending = name.slice(name.lastIndexOf('.'))
  return (
    bySkeleton.get(skeleton(name)) ??
    closestName(
      name,
      near.filter((each) => labelRowAt(each, place)),
    ) ??
    closestName(name, near) ??
    [...labelsAt(place), ...publicLabels].find((each) => each.endsWith(ending))
  )
}
