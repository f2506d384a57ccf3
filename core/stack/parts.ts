// Splits the content of revisions into parts that fit into a log entry. A part that is already stored
// is used again, so a small change to a large stack stores little.

import { equal } from '../base/equal.ts'
import { estimateSize } from '../base/size.ts'
import type { RevisionCommand, StackContent, StoredPart } from '../object/stack-revision.ts'
import { partsOf } from '../store/stack-history.ts'
import type { View } from '../store/view.ts'

const partItemsMax = 25
/** A part may exceed this size by one service. */
const partBytesMax = 256 * 1024
/** Parts of this total size share the log entry that applies them. */
const inlineBytesMax = 256 * 1024

export interface Packer {
  /** Returns the IDs of the content's parts. */
  readonly add: (content: StackContent) => readonly string[]
  /** Returns the new parts, either as commands of their own or for the command `stack.apply`. */
  readonly finish: () => {
    readonly uploads: readonly RevisionCommand[]
    readonly parts: readonly StoredPart[]
  }
}

export function createPacker(view: View, stack: string, token: string): Packer {
  const prefix = `${stack}/${token}.`
  const known = Map.groupBy(partsOf(view, stack), ({ content }) => namesOf(content))
  const added: StoredPart[] = []
  const idOf = (fields: Partial<StackContent>): string => {
    const content = { services: [], networks: [], files: [], ...fields }
    const alike = known.get(namesOf(content)) ?? []
    const same = alike.find((each) => equal(each.content, content))
    if (same !== undefined) return same.id
    const part = { id: `${prefix}${added.length}`, content }
    added.push(part)
    known.set(namesOf(content), [...alike, part])
    return part.id
  }
  return {
    add: (content) => [
      ...inGroups(content.services).map((services) => idOf({ services })),
      ...inGroups(content.networks).map((networks) => idOf({ networks })),
      ...inGroups(content.files).map((files) => idOf({ files })),
    ],
    finish: () =>
      estimateSize(added) <= inlineBytesMax
        ? { uploads: [], parts: added }
        : {
            uploads: added.map((part) => ({ type: 'stack.upload', stack, prefix, part })),
            parts: [],
          },
  }
}

function namesOf({ services, networks, files }: StackContent): string {
  return [...services.map(({ spec }) => spec), ...networks, ...files].map(({ name }) => name).join()
}

function inGroups<T>(items: readonly T[]): readonly (readonly T[])[] {
  const groups: T[][] = []
  let sizeBytes = Infinity
  for (const item of items) {
    if (sizeBytes > partBytesMax || groups.at(-1)?.length === partItemsMax) {
      groups.push([])
      sizeBytes = 0
    }
    groups.at(-1)?.push(item)
    sizeBytes += estimateSize(item)
  }
  return groups
}
