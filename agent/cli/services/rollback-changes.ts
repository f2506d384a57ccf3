// Tells the user what a rollback changes. The text goes to standard error, because scripts expect
// only the service's name on standard output, as in Docker.

import { equal } from '../../../core/base/equal.ts'
import { sanitizeText } from '../../../core/base/text.ts'
import type { NetworkJson, ServiceJson, ServiceSpecJson } from '../api-json.ts'
import type { CommandContext } from '../command.ts'
import { cut } from '../flags/key-value.ts'
import { writeLine, writeWarning } from '../messages.ts'
import { comparable, differences } from '../stacks/stack-diff.ts'

const envPath = 'TaskTemplate.ContainerSpec.Env'

/** `service` is the service as it was before the rollback. */
export async function writeRollbackChanges(
  { api, flags, io }: CommandContext,
  { ID: id, Spec: from = {}, PreviousSpec: to }: ServiceJson,
): Promise<void> {
  if (to === undefined) return
  const name = from.Name ?? id
  const isSameNetworks = equal(from.TaskTemplate?.Networks, to.TaskTemplate?.Networks)
  const networks = isSameNetworks ? [] : await api.get<readonly NetworkJson[]>('/networks')
  const names = new Map(networks.map(({ Id, Name = Id }) => [Id, Name]))
  const lines = [
    ...differences(fieldsOf(from, names), fieldsOf(to, names)),
    ...envChanges(from, to),
  ]
  if (lines.length === 0) {
    writeWarning(
      io,
      `The rollback changes nothing in the settings of ${name}, because its previous version has the same settings. To return to an older version, deploy that version again.`,
    )
  } else if (!flags.isOn('quiet')) {
    writeLine(io.stderr, `The rollback changes these settings of ${name}:`)
    for (const line of lines) writeLine(io.stderr, `    ${sanitizeText(line, line.length)}`)
  }
}

/** The image keeps its digest, because a rollback may return to an earlier image of the same tag. */
function fieldsOf(
  spec: ServiceSpecJson,
  networks: ReadonlyMap<string, string>,
): ReadonlyMap<string, unknown> {
  const fields = [...comparable(spec, networks)].filter(([path]) => !path.startsWith(envPath))
  const image = spec.TaskTemplate?.ContainerSpec?.Image
  return new Map(fields).set('TaskTemplate.ContainerSpec.Image', image)
}

/** Names the variables that change. Their values may be passwords, which must stay out of CI logs. */
function envChanges(from: ServiceSpecJson, to: ServiceSpecJson): readonly string[] {
  const [old = [], now = []] = [from, to].map((spec) => spec.TaskTemplate?.ContainerSpec?.Env)
  const changed = [...old, ...now].filter((entry) => old.includes(entry) !== now.includes(entry))
  const names = new Set(changed.map((entry) => cut(entry, '=').before))
  return names.size === 0 ? [] : [`${envPath}: ${[...names].toSorted().join(', ')}`]
}
