// Formats the output of `node inspect --pretty` in Docker's layout.

import { sanitizeFields } from '../../../core/base/text.ts'
import type { NodeJson, TlsInfoJson } from '../api-json.ts'
import { capitalize } from '../output/list.ts'
import { formatLabelRows, formatPrettyTime } from '../output/pretty.ts'
import { formatBytes } from '../output/units.ts'
import { formatAgent } from '../system/info.ts'

export function formatNode(json: NodeJson): string {
  const node = sanitizeFields(json)
  const { Spec: spec = {}, Description: description = {}, Status: status = {} } = node
  const { Resources: resources = {}, Engine: engine = {}, Platform: platform = {} } = description
  const { Machine: machine = {} } = node
  const memory = resources.MemoryBytes ?? 0
  const parts = [
    `ID:\t\t\t${node.ID}`,
    spec.Name === undefined || spec.Name === '' ? '' : `\nName:\t\t\t${spec.Name}`,
    formatLabelRows('Labels', spec.Labels),
    `\nHostname:              \t${description.Hostname ?? ''}`,
    `\nJoined at:             \t${formatPrettyTime(node.CreatedAt)}`,
    `\nStatus:\n State:\t\t\t${capitalize(status.State ?? '')}`,
    status.Message === undefined || status.Message === ''
      ? ''
      : `\n Message:              \t${capitalize(status.Message)}`,
    `\n Availability:         \t${capitalize(spec.Availability ?? '')}`,
    status.Addr === undefined || status.Addr === '' ? '' : `\n Address:\t\t${status.Addr}`,
    machine.PublicAddr === undefined ? '' : `\n Public Address:\t${machine.PublicAddr}`,
    machine.UsesHTTPS === true ? '\n Connection:\t\tHTTPS' : '',
    formatManager(node),
    `\nPlatform:\n Operating System:\t${platform.OS ?? ''}\n Architecture:\t\t${platform.Architecture ?? ''}`,
    machine.HardwareID === undefined ? '' : `\n Hardware ID:\t\t${machine.HardwareID}`,
    `\nResources:\n CPUs:\t\t\t${Math.trunc((resources.NanoCPUs ?? 0) / 1e9)}`,
    `\n Memory:\t\t${memory === 0 ? '' : formatBytes(memory)}`,
    formatPlugins(engine.Plugins ?? []),
    `\nEngine Version:\t\t${engine.EngineVersion ?? ''}`,
    node.Agent === undefined ? '' : `\nAgent Version:\t\t${formatAgent(node.Agent)}`,
    formatLabelRows('Engine Labels', engine.Labels),
    // A certificate has several lines.
    formatTls(json.Description?.TLSInfo ?? {}),
    '\n',
  ]
  return parts.join('')
}

function formatManager(node: NodeJson): string {
  const manager = node.ManagerStatus
  if (manager === undefined || manager === null) return ''
  return [
    `\nManager Status:\n Address:\t\t${manager.Addr ?? ''}`,
    `\n Raft Status:\t\t${capitalize(manager.Reachability ?? '')}`,
    `\n Leader:\t\t${manager.Leader === true ? 'Yes' : 'No'}`,
  ].join('')
}

function formatPlugins(
  plugins: readonly { readonly Type: string; readonly Name: string }[],
): string {
  if (plugins.length === 0) return ''
  const types = [...new Set(plugins.map((plugin) => plugin.Type))].toSorted()
  const rows = types.map((type) => {
    const names = plugins.filter((plugin) => plugin.Type === type).map((plugin) => plugin.Name)
    return `\n ${type}:\t\t${names.join(', ')}`
  })
  return `\nPlugins:${rows.join('')}`
}

function formatTls(info: TlsInfoJson): string {
  const { TrustRoot: root = '', CertIssuerSubject: subject = '' } = info
  const key = info.CertIssuerPublicKey ?? ''
  if (root + subject + key === '') return ''
  return `\nTLS Info:\n TrustRoot:\n${root}\n Issuer Subject:\t${subject}\n Issuer Public Key:\t${key}`
}
