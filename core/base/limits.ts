// Limits: every bound that someone outside can run into, with its unit in the name and its reason.
// The first group is the API's own (clients rely on it); the second is ours, so far out that nobody
// sane meets them, and there so that one request cannot fill the log, the memory or the disk.

import { assert } from './assert.ts'

export const limits = {
  /** A service's name is a DNS label (RFC 1035), and so is a network's. */
  nameCharactersMax: 63,
  /** Names of secrets and configs, as the API has them. */
  secretNameCharactersMax: 64,
  /** A secret is smaller than this: it travels in one log entry and lies on tmpfs. */
  secretBytesMax: 500 * 1024,
  /** A config is smaller than this. */
  configBytesMax: 1000 * 1024,
  /** Less memory than this and no container starts (the engine's own bound). */
  memoryBytesMin: 4 * 1024 * 1024,
  /** A thousandth of a CPU, the least share that the kernel can tell from nothing. */
  nanoCpusMin: 1_000_000,
  /** Shorter health intervals than a millisecond would only run the check. */
  healthDurationNsMin: 1_000_000,
  /** Certificates that live less than an hour would be renewed all the time. */
  certificateExpiryNsMin: 3_600_000_000_000,
  portMax: 65_535,
  /** The largest id of a user or group; the one above it means "nobody was named". */
  userIdMax: 0xff_ff_ff_fe,
  /** The bits that chmod(2) knows: read, write, execute, and the three above them. */
  fileModeMax: 0o7777,
  /** The data path port is one of IANA's registered ports. */
  dataPathPortMin: 1_024,
  dataPathPortMax: 49_151,
  /** A /29 has 8 addresses: fewer leave none for tasks. */
  subnetSizeMax: 29,
  /** Routes of a node that the managers remember: a host has a handful. */
  nodeRoutesMax: 500,
  /** The least that every IPv4 host takes, and every IPv6 link (RFC 791, RFC 8200). */
  mtuMin: 576,
  mtu6Min: 1_280,
  /** The longest IP packet. */
  mtuMax: 65_535,

  /** The JSON of one service spec: it is copied into each of its tasks. */
  serviceSpecBytesMax: 1024 * 1024,
  /** Tasks of one service: each is an object of some kB in every manager's memory. */
  replicasMax: 10_000,
  /** Nodes of a cluster: each has the table of all, and reads no longer one. */
  nodesMax: 20_000,
  /** Labels of one object. */
  labelsMax: 1_000,
  /** A label's key; DNS-like names end at 253, and some people put paths there. */
  labelKeyCharactersMax: 1_024,
  /** A label's value: proxies are configured by labels, a page of text is allowed. */
  labelValueCharactersMax: 64 * 1024,
  /** Items of any list in a spec: mounts, ports, variables, constraints. */
  listItemsMax: 10_000,
  /** Services that one may wait for: each is looked at while its tasks wait. */
  dependenciesMax: 100,
  /** Published ports of one service: each is a socket on every node. */
  portsMax: 1_000,
  /** Host names of a cluster: every node has each one's certificate and key. */
  hostNamesMax: 1_000,
  /** Names with their paths, of a cluster: every node has them all. */
  hostRoutesMax: 4_000,
  /** Ports of a container that its node tells of: with two, people must choose anyway. */
  listeningPortsMax: 16,
  /** The path of a route. */
  hostPathCharactersMax: 255,
  /** Raft entries between snapshots, at least: fewer would write nothing but snapshots. */
  snapshotIntervalMin: 1,
  /** Plain containers of one node on networks of the cluster: each takes an address from all others. */
  attachmentsPerNodeMax: 1_000,
  /** Named volumes of one node that the managers are told of. */
  volumesPerNodeMax: 1_000,
  /** A volume's name is that of a folder. */
  volumeNameCharactersMax: 255,
  /** Slots whose place a volume is remembered as: services come and go, and each leaves its name. */
  volumeSlotsMax: 1_000,
  /** Registries that the cluster has a login for. */
  loginsMax: 1_000,
  /** A login in base64: the tokens of some clouds have thousands of characters, and it has to fit a header. */
  loginCharactersMax: 32 * 1024,
  /** Names times paths of one rule of Traefik. */
  ruleMatchesMax: 100,
  /** Routers and paths that others' labels have for one name: each is compared with each. */
  claimsPerNameMax: 200,
  /** Users of one route: every node has their hashes, and looks through them for each request. */
  basicAuthUsersMax: 200,
  /** The most that htpasswd makes. Each step doubles the time: this one takes about ten seconds. */
  bcryptCostMax: 17,
  /** Certificates that are being ordered at one time: Let's Encrypt takes 20 requests a second from an address. */
  ordersAtOnceMax: 10,
  /** `host retry` for one name: Let's Encrypt bars a name after five failures in an hour. */
  retriesPerHourMax: 3,
  /** Certificates that are kept for names which no service has any more. */
  unusedCertificatesMax: 1_000,
  /** A chain, or a key: three certificates with RSA keys of 4096 bits have 6 kB. */
  pemCharactersMax: 64 * 1024,
  /** An authority's directory, an order or an account; also an external account's id and key. */
  acmeUrlCharactersMax: 2_048,
  /** Secrets that alerts are sent to: each is a request for every message. */
  alertTargetsMax: 16,
  /** Alerts that the cluster remembers: all are written anew with each change. */
  alertsMax: 200,
  /** The URL of a target: those of Teams and Power Automate have some hundreds. */
  alertUrlCharactersMax: 2_048,
  /** The template of a target, and what it makes of a message. */
  alertTemplateCharactersMax: 4_096,
  alertBodyCharactersMax: 32 * 1024,
  /** The text of a message: Discord takes 2,000 characters, and ntfy makes a file of more than 4,096 bytes. */
  alertTextBytesMax: 1_800,
  /** Ended tasks kept per slot; each is some kB. */
  taskHistoryMax: 1_000,
  /** The longest heartbeat period: a lost node must be noticed within the hour. */
  heartbeatPeriodNsMax: 3_600_000_000_000,
  /** Earlier keys of the cluster that are kept, for nodes that were away: each was a deed. */
  formerKeysMax: 16,
  /** Compose files that one may include or extend behind another, and in all: people have a handful. */
  composeDepthMax: 20,
  composeFilesMax: 200,
  /** Browsers that have a key of one `agent ui`, and links that wait for one. */
  uiBrowsersMax: 8,
  /** A link holds so long: time to open a tunnel, not to be found in the terminal the next day. */
  uiLinkMs: 10 * 60_000,
  /** `agent ui` ends when no page has been visible for so long. */
  uiUnseenMs: 60 * 60_000,
  /** Visible tabs: each holds up to five connections to the agent. */
  uiStreamsMax: 16,
  /** Commands of pages at one time, and how long each waits for its service. */
  uiCommandsMax: 8,
  uiCommandMs: 30 * 60_000,
  /** Other requests of one kind at one time, and connections: a browser makes six. */
  uiRequestsMax: 48,
  uiConnectionsMax: 128,
  /** Tasks of one node that are measured, and slots that it tells of: each is five files to read. */
  measuredTasksMax: 4_000,
  /** Services in the history of one node, 4 to 5 kB each. */
  historyServicesMax: 64,
  /** Things that are wrong, and what follows from each, that are told; more are counted. */
  conditionsMax: 100,
  consequencesMax: 10,
  /** Of a task's error in such a sentence. */
  reasonCharactersMax: 500,
  /** What the doctor's rules find on one machine: there are about a dozen. */
  findingsMax: 16,
  /** Connections to --metrics-addr: a few servers of Prometheus have one each. */
  scrapersMax: 32,
  /** Problems that one error lists; more are counted. */
  problemsMax: 20,
} as const

assert(limits.secretBytesMax < limits.serviceSpecBytesMax, 'a secret fits where a spec fits')
assert(limits.configBytesMax < limits.serviceSpecBytesMax, 'a config fits where a spec fits')
