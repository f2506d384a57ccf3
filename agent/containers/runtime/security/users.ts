// Users of a container: names and numbers, by the lists in its own image. As Docker reads them.

import { CodedError } from '../../../../core/base/error.ts'

export interface ContainerUser {
  readonly uid: number
  readonly gid: number
  readonly groups: readonly number[]
  readonly home: string
}

/** The texts of /etc/passwd and /etc/group; '' where there is none. */
export interface UserLists {
  readonly passwd: string
  readonly group: string
}

const idMax = 2 ** 31 - 1

/**
 * "", "name", "uid", "name:group", "uid:gid", and more groups beside. Throws invalid-argument, in
 * Docker's words, for a name that the lists do not have.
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
  // Who names a group has that one, not the user's others.
  const own =
    groupName === '' && userName !== ''
      ? groups.filter(([, , , members = '']) => members.split(',').includes(userName))
      : []
  const ownGid = groupName === '' ? checkedId(gid) : groupId(groupName)
  const others = [...own.map(([, , id = '']) => checkedId(id)), ...more.map(groupId)]
  return {
    uid: checkedId(uid),
    gid: ownGid,
    // Its own one too: else a program that changes its group sheds what files refuse that group.
    groups: [...new Set([ownGid, ...others])],
    home: home === '' ? '/' : home,
  }
}

/** Number -> name. */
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
