// Removes possible credentials from the differences between specs (differences.ts). A value is hidden
// unless this file or the table of labels allows it.
//
//   TaskTemplate.ContainerSpec.Args[1]: "a" -> "b"   becomes   TaskTemplate.ContainerSpec.Args: changed

import { labelTable } from '../spec/label-table.ts'
import { withoutEnvValues } from './differences.ts'

const shownFields = [
  /^(ImageID|State|Attachable|Internal|EnableIPv6|MTU)$/,
  /^(Mode|UpdateConfig|RollbackConfig|EndpointSpec)\./,
  /^TaskTemplate\.(Resources|RestartPolicy|Placement)\./,
  /^TaskTemplate\.Networks\[\d+\]\.(Target|Aliases\[\d+\])$/,
  /^TaskTemplate\.ContainerSpec\.(Image|User|ReadOnly|Init|StopGracePeriod|StopSignal)$/,
  /^TaskTemplate\.ContainerSpec\.Mounts\[\d+\]\.(Type|Source|Target|ReadOnly)$/,
  /^TaskTemplate\.ContainerSpec\.(Secrets\[\d+\]\.SecretName|Configs\[\d+\]\.ConfigName)$/,
  /^TaskTemplate\.ContainerSpec\.Healthcheck\.(Interval|Timeout|Retries|StartPeriod)$/,
]

/** Redacts the lines of `serviceDifferences`, or the details of a plan's step. */
export function redactDifferences(lines: readonly string[]): readonly string[] {
  const redacted = withoutEnvValues(lines).map(redactDifference)
  return [...new Set(redacted)]
}

/** Returns a line that is not a difference unchanged. */
function redactDifference(line: string): string {
  if (!line.includes(' -> ')) return line
  const [field = ''] = line.split(': ')
  if (shownFields.some((pattern) => pattern.test(field))) return line
  const label = field.startsWith('Labels.') ? field.slice('Labels.'.length) : ''
  if ((labelTable.get(label)?.quoted ?? 'never') !== 'never') return line
  const list = field.replace(/\[\d+\].*/s, '')
  if (list !== field) return `${list}: changed`
  const verb = line.startsWith(`${field}: none -> `) ? 'added' : 'changed'
  return `${field}: ${line.endsWith(' -> none') ? 'removed' : verb}`
}
