// Turns one of the agent's processes that face the network into a process of an unprivileged user.

import { isLoadableByAll } from '../../net/base/assets.ts'
import { dropPrivileges, type PrivilegeOptions } from '../../net/linux/privileges.ts'

/** No distribution assigns this ID, which lies between systemd's dynamic users and the user 65534. */
const userId = 65_529

/** Everything that the program has done before this call runs twice. Throws if the kernel refuses. */
export function becomeUnprivileged({ kept, ...options }: PrivilegeOptions): void {
  // The npm package loads its source files on demand, possibly from root's home directory.
  dropPrivileges(userId, {
    ...options,
    kept: isLoadableByAll() ? kept : [...kept, 'DAC_READ_SEARCH'],
  })
}
