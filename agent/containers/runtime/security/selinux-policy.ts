// The SELinux module, in CIL: one domain for all containers, about as wide as the AppArmor profile. Files keep
// their labels, so it may use files of nearly all types; namespaces decide which of them it sees. It may not mount,
// load kernel modules, write kernel parameters, change SELinux, or signal and trace processes of the host.
//
// Policies differ in their classes and types. What one may lack stands in an `optional` block of its own, which is
// dropped there; permissions are named by what is left out, so that those of later kernels are in.
//
// Source: the CIL reference guide; policy/modules/kernel of the reference policy and of Fedora's.

import { crc32c } from '../../../storage/crc32c.ts'

export const moduleName = 'skep'
export const containerType = 'skep_container_t'

export interface PolicyModule {
  readonly text: string
  /** Another name of the domain, which only this very text has: the kernel knows it if this one is loaded. */
  readonly stamp: string
}

const fileClasses = ['file', 'dir', 'lnk_file', 'chr_file', 'blk_file', 'sock_file', 'fifo_file']
/** Not alg and vsock: seccomp refuses them, but does not see which kind socketcall makes on 32-bit x86. */
const socketFamilies = `tcp udp rawip icmp sctp dccp packet key tun unix_stream unix_dgram netlink appletalk
  atmpvc atmsvc ax25 bluetooth caif can decnet ieee802154 ipx irda isdn iucv kcm llc mctp netrom nfc phonet pppox
  qipcrtr rds rose rxrpc smc tipc x25 xdp`
const netlinkFamilies = `route tcpdiag nflog xfrm selinux audit dnrt kobject_uevent iscsi fib_lookup connector
  netfilter generic scsitransport rdma crypto`
const otherClasses = `socket node netif peer packet association infiniband_pkey infiniband_endport fd sem msg msgq
  shm ipc key binder bpf perf_event anon_inode memfd_file dbus service nscd passwd`
/** Left to namespaces, capabilities and seccomp. */
const openClasses = [
  ...socketFamilies.split(/\s+/).map((family) => `${family}_socket`),
  ...netlinkFamilies.split(/\s+/).map((family) => `netlink_${family}_socket`),
  ...otherClasses.split(/\s+/),
]
/** The policy in the kernel and on the disk. */
const selinuxTypes = [
  ...['security_t', 'boolean_type', 'selinux_config_t', 'policy_config_t', 'semanage_store_t'],
  ...['semanage_var_lib_t', 'file_context_t', 'default_context_t'],
]
/** Containers outlive their agent, and the next one may be started another way: their contexts must stay valid. */
const usualRoles = ['system_r', 'unconfined_r', 'sysadm_r']

/** For an agent of that role and type: only its processes may enter the domain. */
export function policyModule(agent: {
  readonly role: string
  readonly type: string
}): PolicyModule {
  const optional = [
    ...usualRoles.map((role) => `(roletype ${role} ${containerType})`),
    ...selinuxTypes.map((type) => `(typeattributeset skep_read_only (${type}))`),
    `(typeattributeset set_curr_context (${agent.type}))`,
    `(typeattributeset can_change_object_identity (${containerType}))`,
    ...openClasses.map((name) => allow('skep_any', `${name} (all)`)),
    ...['cap_userns', 'cap2_userns', 'user_namespace', 'io_uring'].map((name) =>
      allow('self', `${name} (all)`),
    ),
    ...['file', 'dir'].map((name) => allow('skep_any', `${name} (watch watch_reads)`)),
    `(allow domain ${containerType} (dbus (send_msg)))`,
  ]
  const rules = `(type ${containerType})
(roletype ${agent.role} ${containerType})
(roletype object_r ${containerType})
(typeattributeset domain (${containerType}))

(allow ${agent.type} self (process (setcurrent)))
(allow ${agent.type} ${containerType} (process (dyntransition getattr ptrace signal signull sigkill sigstop)))

(typeattribute skep_any)
(typeattributeset skep_any (all))
(typeattribute skep_read_only)
(typeattributeset skep_read_only (or sysctl_type (and proc_type (not (proc_net_t)))))
(typeattribute skep_writable)
(typeattributeset skep_writable (or ${containerType} (not (or domain skep_read_only))))

${allow('self', 'process (not (transition dyntransition setcurrent))')}
${allow('self', 'capability (not (sys_module))')}
${allow('self', 'capability2 (not (mac_admin mac_override))')}
${allow('domain', 'process (sigchld getattr)')}
${allow('skep_any', 'system (not (module_load))')}
${allow('skep_any', 'filesystem (not (mount remount relabelfrom relabelto))')}
${allow('skep_any', 'file (getattr open read ioctl lock map)')}
${allow('skep_any', 'dir (getattr open read ioctl lock search)')}
${allow('skep_any', 'lnk_file (getattr read)')}
${fileClasses.map((name) => allow('skep_writable', `${name} (not (mounton))`)).join('\n')}
; Its streams are pipes of the launcher.
${allow('domain', 'fifo_file (not (mounton))')}

; Daemons whose sockets are bound into it may answer.
(allow domain ${containerType} (fd (use)))
(allow domain ${containerType} (peer (recv)))
(allow domain ${containerType} (unix_dgram_socket (sendto)))

${optional.map((rule, index) => `(optional skep_${index} ${rule})`).join('\n')}
`
  const stamp = `skep_${crc32c(Buffer.from(rules)).toString(16)}_t`
  return {
    stamp,
    text: `${rules}(typealias ${stamp})\n(typealiasactual ${stamp} ${containerType})\n`,
  }
}

function allow(target: string, permissions: string): string {
  return `(allow ${containerType} ${target} (${permissions}))`
}
