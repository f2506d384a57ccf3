// Kernel modules that containers and their networks need, loaded before the agent takes part. The kernel would load
// each at its first use, inside a system call of the main loop: on a small board that is seconds without a heartbeat.

import { existsSync } from 'node:fs'
import { runProgram } from '../base/child.ts'

const modules = [
  ...['overlay', 'bridge', 'veth', 'tun', 'nf_conntrack_netlink', 'nft_chain_nat', 'nft_ct'],
  ...['nft_fib_ipv4', 'nft_masq', 'nft_nat', 'nft_numgen', 'nft_reject_inet', 'nft_socket'],
  'tcp_diag',
]
const loadMsMax = 120_000

/** Never fails: what this kernel lacks is found, and told, by those who try it (net/linux/features.ts). */
export async function loadKernelModules(): Promise<void> {
  const missing = modules.filter((name) => !existsSync(`/sys/module/${name}`))
  if (missing.length === 0 || !existsSync('/proc/modules')) return
  // All of them, but for those that the machine's owner has blacklisted; busybox knows no long flags.
  await runProgram(['modprobe', '-a', '-b', ...missing], {
    input: '',
    timeoutMs: loadMsMax,
    isQuiet: true,
  })
}
