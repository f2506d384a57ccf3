// Provides a root directory for lab hosts with the programs that Skep is compared with, in the
// newest versions that Debian has.

import { rootDirectory } from '../../../scripts/lab/root-directory.ts'
import type { Host } from '../../support/lab.ts'

const packages = [
  ...['haproxy', 'caddy', 'nginx-light', 'libnginx-mod-stream', 'wireguard-go', 'nebula'],
  // These tools configure the rival programs and generate load.
  ...['wireguard-tools', 'nghttp2-client', 'wrk', 'iputils-ping', 'iproute2', 'procps', 'curl'],
  'libatomic1', // The pinned Node needs this library.
]

/** Returns the root directory for `openLab`. Building it takes minutes the first time. */
export function rivalsRoot(): Promise<string> {
  return rootDirectory({ release: 'forky', packages })
}

/** Returns the versions of the packages on a host, such as "haproxy 3.0.11-1, caddy 2.6.2-12". */
export async function versionsOf(
  host: Pick<Host, 'run'>,
  names: readonly string[],
): Promise<string> {
  const { stdout } = await host.run(['dpkg-query', '--show', ...names])
  return stdout.trim().replaceAll('\t', ' ').replaceAll('\n', ', ')
}
