// Describes a service's backups, copies and access control for the web UI. A backup command can
// contain a password, so its text is never included.

import type { Labels } from '../../../core/object/meta.ts'
import { defaultRetention, defaultTargetName } from '../../../core/object/volume/storage-labels.ts'
import type { HostJson, RouteJson } from '../../cli/hosts/host-api.ts'
import type { Setting } from '../browser/details.ts'

/** The access control comes from `hosts`, because the labels of other proxies can define it too. */
export function protectionsOf(labels: Labels, hosts: readonly HostJson[]): readonly Setting[] {
  const say = (label: string, text: (value: string) => string): readonly string[] =>
    labels[label] ? [text(labels[label])] : []
  const target = labels['skep.backup.target'] || defaultTargetName
  const keep = labels['skep.backup.keep'] || defaultRetention
  return Object.entries({
    Backups: [
      ...say('skep.backup.schedule', (cron) => `On the schedule ${cron}, to the target ${target}`),
      ...say('skep.backup.schedule', () => `Retention: ${keep}`),
      ...say('skep.backup.command', () => 'Stores the output of a command (hidden)'),
      ...say('skep.backup.verify', (cron) => `Verified on the schedule ${cron}`),
    ],
    Copies: [
      ...say(
        'skep.volume.copies',
        (count) => `Stored on ${count} ${count === '1' ? 'node' : 'nodes'}`,
      ),
      ...say('skep.volume.interval', (interval) => `Copied every ${interval}`),
      ...say('skep.volume.failover', (value) => `Failover: ${value}`),
    ],
    'Access control': hosts.flatMap(({ DisplayName, Routes }) =>
      Routes.map((route) => `${DisplayName}${route.Path.replace(/\/$/, '')}: ${guardsOf(route)}`),
    ),
  }).map(([name, values]) => ({ name, values }))
}

function guardsOf({ Features = [], AuthSecret }: RouteJson): string {
  const guards = [
    Features.includes('allow') && 'only listed addresses',
    Features.includes('auth') && `password${AuthSecret ? ` from the secret ${AuthSecret}` : ''}`,
    Features.includes('forward-auth') && 'authentication service',
  ]
  return guards.filter(Boolean).join(', ') || 'open to everyone'
}
