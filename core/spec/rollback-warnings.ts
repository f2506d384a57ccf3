// A user who rolls back usually wants only the earlier program. This file names the ports and passwords
// that return with it, and the way to avoid that.

import { isAnyAddress, type PortConfig, type ServiceSpec } from '../object/service.ts'
import { portsOf } from './bound-ports.ts'
import { protectionWarnings } from './protections.ts'

/** Matches a variable that probably holds a credential, either by its name or in a URL. */
const credentialVariable =
  /^(\w{0,60}(PASSWORD|PASSWD|_PASS|_PWD|SECRET|TOKEN|_KEY)=|\w{1,60}=[\w+]+:\/\/[^/:@]*:[^/@]+@)/i
/** A warning lists at most this many ports or variables. */
const namesMax = 5

/** Returns what `service rollback` says in addition to the protections that it ends. */
export function serviceRollbackWarnings(from: ServiceSpec, to: ServiceSpec): readonly string[] {
  const secrets = restoredSecrets(from, to).map(({ secretName }) => `secret ${secretName}`)
  const warnings = [
    ...restoredWarnings(from, to),
    ...(secrets.length > 0 ? [restoredSecretText(formatList(secrets))] : []),
  ]
  if (warnings.length === 0 && !changesAccess(from, to)) return []
  return [
    ...warnings,
    `A second rollback undoes this one. To restore only the earlier image, use "agent service update --image IMAGE ${to.name}" instead of a rollback.`,
  ]
}

/** Reports whether the change ends or alters a restriction on who can reach the service. */
export function changesAccess(from: ServiceSpec, to: ServiceSpec): boolean {
  return protectionWarnings(from, to, ['access', 'ports', 'scope']).length > 0
}

/** Names the closed ports and the replaced credentials in variables that a rollback brings back. */
export function restoredWarnings(from: ServiceSpec, to: ServiceSpec): readonly string[] {
  const targetOf = ({ targetPort, protocol }: PortConfig): string => `${targetPort}/${protocol}`
  const published = new Set(portsOf(from).map(targetOf))
  const ports = portsOf(to)
    .filter((port) => isAnyAddress(port.hostAddress) && !published.has(targetOf(port)))
    .map(targetOf)
  const nameOf = (variable: string): string => variable.split('=', 1)[0] ?? ''
  const running = new Map(from.task.container.env?.map((each) => [nameOf(each), each]))
  const variables = (to.task.container.env ?? [])
    .filter((each) => (running.get(nameOf(each)) ?? each) !== each && credentialVariable.test(each))
    .map((each) => `variable ${nameOf(each)}`)
  return [
    ...(ports.length > 0
      ? [
          `Service ${to.name} publishes its container port ${formatList(ports)} on all addresses again.`,
        ]
      : []),
    ...(variables.length > 0 ? [restoredSecretText(`${formatList(variables)} of ${to.name}`)] : []),
  ]
}

/** Returns the secrets of `to` whose files come from another secret in `from`. */
export function restoredSecrets(
  from: ServiceSpec,
  to: ServiceSpec,
): NonNullable<ServiceSpec['task']['container']['secrets']> {
  const running = new Map(from.task.container.secrets?.map((it) => [it.file?.name, it.secretId]))
  return (to.task.container.secrets ?? []).filter(
    ({ file, secretId }) => (running.get(file?.name) ?? secretId) !== secretId,
  )
}

export function restoredSecretText(subject: string): string {
  return `The content of ${subject} goes back to an earlier value. Stored data is not rolled back, so a database keeps a password that you have changed since, and logins with the earlier password fail.`
}

function formatList(names: readonly string[]): string {
  const all = [...new Set(names)]
  const more = all.length > namesMax ? ` and ${all.length - namesMax} more` : ''
  return `${all.slice(0, namesMax).join(', ')}${more}`
}
