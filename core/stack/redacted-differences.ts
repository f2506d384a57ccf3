// Removes possible credentials from the differences between specs (differences.ts) and from the
// warnings about them, for the web UI. A value is hidden unless its field is listed here.
//
//   TaskTemplate.ContainerSpec.Args[1]: "a" -> "b"   becomes   TaskTemplate.ContainerSpec.Args: changed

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
  /^Labels\.skep\.(schedule|ports|volume\.\w+|backup\.(schedule|target|keep|verify))$/,
  /^Labels\.skep\.host(\.(https?|strip|protocol|auth|allow|hsts|log|compress))?$/,
]

/** Redacts the lines of `serviceDifferences`, or the details of a plan's step. */
export function redactDifferences(lines: readonly string[]): readonly string[] {
  const redacted = withoutEnvValues(lines).map(redactDifference)
  return [...new Set(redacted)]
}

/** Returns a line that is not a difference unchanged. */
export function redactDifference(line: string): string {
  if (!line.includes(' -> ')) return line
  const [field = ''] = line.split(': ')
  if (shownFields.some((pattern) => pattern.test(field))) return line
  const list = field.replace(/\[\d+\].*/s, '')
  if (list !== field) return `${list}: changed`
  const verb = line.startsWith(`${field}: none -> `) ? 'added' : 'changed'
  return `${field}: ${line.endsWith(' -> none') ? 'removed' : verb}`
}

/**
 * Cuts a message where it begins to quote a backup command or the address of an authentication
 * service (core/spec/protections.ts). The value is not escaped there, so its end cannot be found.
 */
export function redactWarning(text: string): string {
  return text.replace(
    /(skep\.(?:backup\.command|host\.forward-auth))(?:=| from )".*?(\n?)$/s,
    '$1 (the value is hidden).$2',
  )
}
