// Compares two stored revisions of a stack. The result contains no value that may be a credential.

import type { StackContent } from '../object/stack-revision.ts'
import { isSameService } from '../spec/same-service.ts'
import { differences, serviceDifferences } from './differences.ts'
import { familyOf } from './files.ts'
import { hasOtherImage } from './plan.ts'
import type { StepJson } from './plan-json.ts'
import { redactDifferences } from './redacted-differences.ts'

/** Returns at most `countMax` objects, so that the comparison of a large stack ends early. */
export function revisionDifferences(
  before: StackContent,
  after: StackContent,
  countMax: number,
): readonly StepJson[] {
  const steps: StepJson[] = []
  const compare = <Item>(
    Kind: StepJson['Kind'],
    itemsOf: (content: StackContent) => readonly (readonly [name: string, Item])[],
    detailsOf: (old: Item, now: Item) => readonly string[],
  ): void => {
    const [olds, news] = [new Map(itemsOf(before)), new Map(itemsOf(after))]
    for (const Name of new Set([...news.keys(), ...olds.keys()])) {
      if (steps.length === countMax) return
      const [old, now] = [olds.get(Name), news.get(Name)]
      if (old === undefined || now === undefined) {
        steps.push({ Action: old === undefined ? 'create' : 'remove', Kind, Name, Details: [] })
        continue
      }
      const Details = old === now ? [] : redactDifferences(detailsOf(old, now))
      if (Details.length > 0) steps.push({ Action: 'update', Kind, Name, Details })
    }
  }
  compare(
    'service',
    ({ services }) => services.map((each) => [each.spec.name, each]),
    (old, now) => [
      ...(hasOtherImage(old, now) ? [`ImageID: "${old.imageId}" -> "${now.imageId}"`] : []),
      ...(isSameService(old.spec, now.spec) ? [] : serviceDifferences(old.spec, now.spec)),
    ],
  )
  compare('network', ({ networks }) => networks.map((each) => [each.name, each]), differences)
  for (const kind of ['secret', 'config'] as const) {
    compare(
      kind,
      ({ files }) =>
        files
          .filter((each) => each.kind === kind)
          .map((each) => [familyOf(each).slice(kind.length + 1), each.id]),
      () => ['new content'],
    )
  }
  return steps
}
