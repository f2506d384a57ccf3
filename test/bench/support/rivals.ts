// The programs that ours is measured beside, in the newest release that Debian has that day: a root folder for
// the hosts of a lab.

import { rootDirectory } from '../../../scripts/lab/root-directory.ts'
import type { Host } from '../../support/lab.ts'

const packages = [
  ...['haproxy', 'caddy', 'nginx-light', 'libnginx-mod-stream', 'wireguard-go', 'nebula'],
  // What sets them up and puts them under load.
  ...['wireguard-tools', 'nghttp2-client', 'wrk', 'iputils-ping', 'iproute2', 'procps', 'curl'],
  'libatomic1', // For the pinned Node.
]

/** For `openLab`; built if need be, which takes minutes. */
export function rivalsRoot(): Promise<string> {
  return rootDirectory({ release: 'forky', packages })
}

/** "haproxy 3.0.11-1, caddy 2.6.2-12", as that host has them. */
export async function versionsOf(
  host: Pick<Host, 'run'>,
  names: readonly string[],
): Promise<string> {
  const { stdout } = await host.run(['dpkg-query', '--show', ...names])
  return stdout.trim().replaceAll('\t', ' ').replaceAll('\n', ', ')
}
