// Tells the user what a rollback changes. The text goes to standard error, because scripts expect
// only the service's name on standard output, as in Docker.

import { equal } from '../../../core/base/equal.ts'
import type { ServiceSpec } from '../../../core/object/service.ts'
import { writtenSpec } from '../../../core/spec/same-service.ts'
import { parseServiceSpec } from '../../../core/spec/service-json.ts'
import { serviceDifferences } from '../../../core/stack/differences.ts'
import { redactDifferences } from '../../../core/stack/redacted-differences.ts'
import type { NetworkJson, ServiceJson, ServiceSpecJson } from '../api-json.ts'
import type { CommandContext } from '../command.ts'
import { writeLine, writeLines, writeWarning } from '../messages.ts'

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
  const written = (spec: ServiceSpecJson): ServiceSpec =>
    writtenSpec(parseServiceSpec(spec), (each) => names.get(each))
  const lines = redactDifferences(serviceDifferences(written(from), written(to)))
  const isForced = from.TaskTemplate?.ForceUpdate !== to.TaskTemplate?.ForceUpdate
  if (lines.length === 0 && isForced && !to.TaskTemplate?.ContainerSpec?.Image?.includes('@')) {
    writeLine(
      io.stderr,
      `The rollback changes nothing in the settings of ${name}. If its image was rebuilt under the same name, the earlier build returns.`,
    )
  } else if (lines.length === 0) {
    writeWarning(
      io,
      `The rollback changes nothing in the settings of ${name}, because its previous version has the same settings. To return to an older version, deploy that version again.`,
    )
  } else if (!flags.isOn('quiet')) {
    writeLine(io.stderr, `The rollback changes these settings of ${name}:`)
    writeLines(
      io.stderr,
      lines.map((line) => `    ${line}`),
    )
  }
}
