// The programs that ours is measured beside, as Debian 13 has them: a root folder for the hosts of a lab.

import { rootFolder } from '../../scripts/root-folder.ts'
import type { Host } from '../support/lab.ts'

const packages = [
  'haproxy',
  'caddy',
  'nginx-light',
  'nghttp2-client',
  'iproute2',
  'procps',
  'curl',
  'libatomic1',
]

/** For `openLab`; built if need be, which takes minutes. */
export function rivalsRoot(): Promise<string> {
  return rootFolder({ release: 'trixie', packages })
}

/** "haproxy 3.0.11-1, caddy 2.6.2-12", as that host has them. */
export async function versionsOf(host: Host, names: readonly string[]): Promise<string> {
  const { stdout } = await host.run(['dpkg-query', '--show', ...names])
  return stdout.trim().replaceAll('\t', ' ').replaceAll('\n', ', ')
}
