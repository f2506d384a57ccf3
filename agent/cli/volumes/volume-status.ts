// Formats the STATUS column of `volume ls`, such as "In use by shop_pg.1, backup 9 hours ago".

import { sanitizeText } from '../../../core/base/text.ts'
import type { VolumeJson } from '../api-json.ts'
import { abbreviateAges } from '../output/fit-table.ts'

/** The number of tasks that are listed by name. Further tasks are only counted. */
const tasksShown = 3
const ellipsis = '…'

/**
 * A status that is too wide is abbreviated. It then loses the names of its tasks, and finally its
 * last notes. Problems come first in that case, so that they remain visible.
 */
export function formatStatus(volume: VolumeJson, widthMax = Infinity): string {
  const notes = volume.Notes ?? []
  const short = notes
    .toSorted((a, b) => Number(b.IsProblem === true) - Number(a.IsProblem === true))
    .map(({ Text }) => abbreviateAges(Text))
  const use = formatUse(volume, false)
  const forms = [
    [formatUse(volume), ...notes.map(({ Text }) => Text)],
    [formatUse(volume), ...short],
    [use, ...short],
    ...short.slice(1).map((_, at) => [use, ...short.slice(0, -1 - at), ellipsis]),
  ].map(joinParts)
  const fitting = forms.find(({ length }) => length <= widthMax)
  return fitting ?? joinParts([use, ...short]).slice(0, widthMax - 1) + ellipsis
}

function joinParts(parts: readonly string[]): string {
  const text = parts.flatMap((part) => sanitizeText(part, part.length) || []).join(', ')
  return text.charAt(0).toUpperCase() + text.slice(1)
}

/** Returns a text such as "In use by shop_pg.1" or "Missing, shop_pg.1 waits". */
function formatUse({ State, Role, Tasks: all = [] }: VolumeJson, hasNames = true): string {
  // The engine counts a volume as used while any container refers to it, also that of a finished task.
  if (State === 'used' && all.length === 0) return Role === 'copy' ? '' : 'Attached to a container'
  const Tasks = hasNames ? all : []
  const others = Tasks.length - tasksShown
  const names = Tasks.slice(0, tasksShown).join(', ') + (others > 0 ? ` and ${others} others` : '')
  const waiting = names === '' ? '' : `, ${names} ${Tasks.length === 1 ? 'waits' : 'wait'}`
  if (State === 'used') return names === '' ? 'In use' : `In use by ${names}`
  if (State === 'missing') return `Missing${waiting}`
  if (State === 'unreachable') return `Node unreachable${waiting}`
  return ''
}
