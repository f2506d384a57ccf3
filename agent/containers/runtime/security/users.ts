// Resolves user and group names from a container's own /etc/passwd and /etc/group, in the same way
// as Docker.

import { CodedError } from '../../../../core/base/error.ts'

export interface ContainerUser {
  readonly uid: number
  readonly gid: number
  readonly groups: readonly number[]
  readonly home: string
}

/**
 * The contents of /etc/passwd and /etc/group. If a file is missing, its field is an empty string.
 */
export interface UserLists {
  readonly passwd: string
  readonly group: string
}

const idMax = 2 ** 31 - 1

/**
 * Resolves a user given as "", "name", "uid", "name:group" or "uid:gid", with the additional groups
 * in `more`. Throws `invalid-argument` with Docker's message for an unknown name.
 */
export function findUser(
  text: string,
  { passwd, group }: UserLists,
  more: readonly string[] = [],
): ContainerUser {
  const [name = '', groupName = ''] = text.split(':')
  const users = rowsOf(passwd)
  const groups = rowsOf(group)
  const wanted = name === '' ? '0' : name
  const row =
    users.find(([user]) => user === wanted) ??
    users.find(([, , uid]) => isNumber(wanted) && Number(uid) === Number(wanted))
  if (row === undefined && !isNumber(wanted)) {
    throw unknown(`unable to find user ${name}: no matching entries in passwd file`)
  }
  const [userName = '', , uid = wanted, gid = '0', , home = ''] = row ?? []
  const groupId = (each: string): number => {
    const found = groups.find(([other]) => other === each)?.[2]
    if (found !== undefined) return checkedId(found)
    if (isNumber(each)) return checkedId(each)
    throw unknown(`unable to find group ${each}: no matching entries in group file`)
  }
  // If a group was specified, the user's memberships in /etc/group are ignored.
  const own =
    groupName === '' && userName !== ''
      ? groups.filter(([, , , members = '']) => members.split(',').includes(userName))
      : []
  const ownGid = groupName === '' ? checkedId(gid) : groupId(groupName)
  const others = [...own.map(([, , id = '']) => checkedId(id)), ...more.map(groupId)]
  return {
    uid: checkedId(uid),
    gid: ownGid,
    // The primary group is also listed as a supplementary group. Otherwise a process could leave
    // its primary group by running a setgid program. It could then open files whose permissions
    // deny access to that group.
    groups: [...new Set([ownGid, ...others])],
    home: home === '' ? '/' : home,
  }
}

/** Returns the user names, indexed by user ID. */
export function readUserNames(passwd: string): ReadonlyMap<number, string> {
  return new Map(rowsOf(passwd).map(([name = '', , uid]) => [Number(uid), name]))
}

function rowsOf(text: string): readonly (readonly string[])[] {
  return text
    .split('\n')
    .map((line) => line.trim())
    .filter((line) => line !== '' && !line.startsWith('#'))
    .map((line) => line.split(':'))
}

function isNumber(text: string): boolean {
  return /^\d+$/.test(text)
}

function checkedId(text: string): number {
  const id = Number(text)
  if (Number.isInteger(id) && id >= 0 && id <= idMax) return id
  throw unknown(`uids and gids must be in range 0-${idMax}`)
}

function unknown(text: string): CodedError {
  return new CodedError('invalid-argument', `linux spec user: ${text}`)
}
