// Compares two stored revisions of a stack. The result contains no value that may be a credential.

import type { StackContent } from '../object/stack-revision.ts'
import { isSameService } from '../spec/same-service.ts'
import { differences, serviceDifferences } from './differences.ts'
import { familyOf } from './files.ts'
import { hasOtherImage } from './plan.ts'
import type { StepJson } from './plan-json.ts'
import { redactDifferences } from './redacted-differences.ts'

/** Yields at most `countMax` objects, so that the caller can pause, and a large comparison ends early. */
export function* revisionDifferences(
  before: StackContent,
  after: StackContent,
  countMax: number,
): Generator<StepJson> {
  let count = 0
  function* compare<Item>(
    Kind: StepJson['Kind'],
    itemsOf: (content: StackContent) => readonly (readonly [name: string, Item])[],
    detailsOf: (old: Item, now: Item) => readonly string[],
  ): Generator<StepJson> {
    const [olds, news] = [new Map(itemsOf(before)), new Map(itemsOf(after))]
    for (const Name of new Set([...news.keys(), ...olds.keys()])) {
      if (count === countMax) return
      const [old, now] = [olds.get(Name), news.get(Name)]
      if (old === undefined || now === undefined) {
        count++
        yield { Action: old === undefined ? 'create' : 'remove', Kind, Name, Details: [] }
        continue
      }
      const Details = old === now ? [] : redactDifferences(detailsOf(old, now))
      if (Details.length === 0) continue
      count++
      yield { Action: 'update', Kind, Name, Details }
    }
  }
  yield* compare(
    'service',
    ({ services }) => services.map((each) => [each.spec.name, each]),
    (old, now) => [
      ...(hasOtherImage(old, now) ? [`ImageID: "${old.imageId}" -> "${now.imageId}"`] : []),
      ...(isSameService(old.spec, now.spec) ? [] : serviceDifferences(old.spec, now.spec)),
    ],
  )
  yield* compare(
    'network',
    ({ networks }) => networks.map((each) => [each.name, each]),
    differences,
  )
  for (const kind of ['secret', 'config'] as const) {
    yield* compare(
      kind,
      ({ files }) =>
        files
          .filter((each) => each.kind === kind)
          .map((each) => [familyOf(each).slice(kind.length + 1), each.id]),
      () => ['new content'],
    )
  }
}
