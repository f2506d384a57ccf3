// Loads the kernel modules for containers and networking at startup. Otherwise the kernel would
// load each module on first use, during a system call of the main thread. On a single-board
// computer, that would delay heartbeats by seconds.

import { existsSync } from '../../net/linux/kernel-files.ts'
import { runProgram } from '../base/child.ts'

const modules = [
  ...['overlay', 'bridge', 'veth', 'tun', 'nf_conntrack_netlink', 'nft_chain_nat', 'nft_ct'],
  ...['nft_fib_ipv4', 'nft_masq', 'nft_nat', 'nft_numgen', 'nft_reject_inet', 'nft_socket'],
  ...['nft_tproxy', 'tcp_diag'],
]
const loadMsMax = 120_000

/**
 * Loads the missing modules and ignores failures. net/linux/features.ts detects and reports missing
 * features later.
 */
export async function loadKernelModules(): Promise<void> {
  const missing = modules.filter((name) => !existsSync(`/sys/module/${name}`))
  if (missing.length === 0 || !existsSync('/proc/modules')) return
  // -a loads all named modules, and -b honors the blacklist. BusyBox does not support the long
  // options.
  await runProgram(['modprobe', '-a', '-b', ...missing], {
    input: '',
    timeoutMs: loadMsMax,
    isQuiet: true,
  })
}
