// Generates the SELinux module in CIL. The module defines one domain for all containers, with about
// the same permissions as the AppArmor profile. Files are not relabelled, so the domain may use
// almost all file types, and namespaces determine which files a container sees. The domain may not
// mount, load kernel modules, write kernel parameters, change SELinux, or signal or trace host
// processes.
//
// Host policies differ in their classes and types. Each rule that might not apply is in its own
// `optional` block, which SELinux drops if necessary. Rules list the permissions to exclude instead
// of the permissions to grant, so that permissions added by later kernels are granted too.
//
// See the CIL reference guide, and policy/modules/kernel in the reference policy and in Fedora's
// policy.

import { crc32c } from '../../../storage/crc32c.ts'

export const moduleName = 'skep'
export const containerType = 'skep_container_t'

export interface PolicyModule {
  readonly text: string
  /**
   * An alias of the containers' SELinux domain. Each version of the policy module defines a
   * different alias. If the kernel knows this alias, this version of the module is loaded.
   */
  readonly stamp: string
}

const fileClasses = ['file', 'dir', 'lnk_file', 'chr_file', 'blk_file', 'sock_file', 'fifo_file']
/**
 * The socket families that containers are allowed to use. AF_ALG and AF_VSOCK are omitted, so
 * SELinux denies them. Seccomp denies them too, but a 32-bit x86 program can bypass seccomp with
 * socketcall.
 */
const socketFamilies = `tcp udp rawip icmp sctp dccp packet key tun unix_stream unix_dgram netlink appletalk
  atmpvc atmsvc ax25 bluetooth caif can decnet ieee802154 ipx irda isdn iucv kcm llc mctp netrom nfc phonet pppox
  qipcrtr rds rose rxrpc smc tipc x25 xdp`
const netlinkFamilies = `route tcpdiag nflog xfrm selinux audit dnrt kobject_uevent iscsi fib_lookup connector
  netfilter generic scsitransport rdma crypto`
const otherClasses = `socket node netif peer packet association infiniband_pkey infiniband_endport fd sem msg msgq
  shm ipc key binder bpf perf_event anon_inode memfd_file dbus service nscd passwd`
/**
 * The SELinux object classes that the policy module does not restrict. Namespaces, capabilities and
 * seccomp already restrict access to them.
 */
const openClasses = [
  ...socketFamilies.split(/\s+/).map((family) => `${family}_socket`),
  ...netlinkFamilies.split(/\s+/).map((family) => `netlink_${family}_socket`),
  ...otherClasses.split(/\s+/),
]
/** The types that protect the SELinux policy in the kernel and on disk. */
const selinuxTypes = [
  ...['security_t', 'boolean_type', 'selinux_config_t', 'policy_config_t', 'semanage_store_t'],
  ...['semanage_var_lib_t', 'file_context_t', 'default_context_t'],
]
/**
 * The container domain is always allowed for these SELinux roles. The SELinux contexts of running
 * containers then stay valid if the agent restarts under a different role.
 */
const usualRoles = ['system_r', 'unconfined_r', 'sysadm_r']

/**
 * Returns the policy module for an agent that runs with the given SELinux role and type. Only
 * processes of that type are allowed to enter the container domain.
 */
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
