// The calls of crates/console/src/api. Times are milliseconds since 1970 (0: unknown), and durations are seconds.

/** Bytes, as one character from U+0000 to U+00FF each. Show it with `name` or `text` of lib/bytes.js. */
export type Raw = string;
/** A 64-bit number in decimal. */
export type Revision = string;

export interface Problem {
  kind: "denied" | "unavailable" | "unsupported" | "conflict" | "deleting" | "failed";
  message: string;
  hints: string[];
}
export interface Moment {
  revision: Revision;
  time: number;
}
export interface Condition {
  kind: string;
  reason: string;
  subject: string;
  since: number;
  last: number;
  count: number;
  evidence: string;
}
export interface Member {
  id: string;
  name: string;
  learner: boolean;
  shadow: boolean;
  urls: string[];
  error: string | null;
  /** It does not answer the console, but another member receives its messages. */
  connected: boolean;
  /** Available even for a member that does not serve clients yet. */
  conditions: Condition[] | null;
  status: {
    endpoint: string;
    dolmen: boolean;
    version: string;
    dolmenVersion: string | null;
    term: string;
    applied: string;
    size: number;
    sizeInUse: number;
    quota: number;
    errors: string[];
  } | null;
}
export interface Cluster {
  id: string;
  name: string;
  revision: Revision;
  leader: string | null;
  members: Member[];
  dolmen: boolean;
  history: { first: Moment; last: Moment } | null;
  write: boolean;
  /** The prefixes that belong to Kubernetes. */
  kubernetes: Raw[];
  user: string | null;
  /** The command that checks whether Dolmen can take over. */
  migration: string;
  /** The command that lists the deletions, also on etcd. */
  undo: string;
}
export type Measure = "reads" | "writes" | "failures" | "readP99" | "writeP99" | "fsyncP99";
export type Sample = Record<Measure | "time" | "liveBytes" | "keys" | "watchers" | "residentBytes" | "cpu", number>;
export interface Recent {
  id: string;
  recorder: boolean;
  samples: Sample[];
  events: { time: number; kind: string; text: string; prefix: Raw }[];
  peers: { id: string; sending: boolean; receiving: boolean; roundTrip: number }[];
  callers: { address: string; user: string; prefix: Raw; requests: number; connections: number }[];
  slow: { time: number; method: string; duration: number; detail: string }[];
}
export type Status = "pass" | "warn" | "fail" | "unknown";
export interface Finding {
  check: string;
  area: string;
  status: Status;
  summary: string;
  evidence: string[];
  fix: string;
  command: string;
}
export interface Child {
  key: Raw;
  folder: boolean;
  keys: number;
  moreKeys: boolean;
  size: number;
  lease: string;
}
export interface Listing {
  children: Child[];
  next: Raw | null;
  command: string;
}
export interface Value {
  size: number;
  format: string;
  masked: boolean;
  bytes: Raw | null;
  json: string | null;
  yaml: string | null;
}
export interface Stored {
  createRevision: Revision;
  modRevision: Revision;
  version: string;
  lease: string;
  value: Value;
}
export interface Version extends Moment {
  deleted: boolean;
  created: boolean;
  size: number;
  author: string;
  manager: string | null;
}
export interface Diff {
  lines: string[];
  masked: boolean;
  equal: boolean;
  command: string;
}
export interface Change {
  key: Raw;
  revision: Revision;
  deleted: boolean;
  created: boolean;
}
export interface Import {
  created: number;
  replaced: number;
  unchanged: number;
  kept: number;
  leased: number;
  keys: { key: Raw; exists: boolean }[];
  hash: string;
  command: string;
}
export interface Activity {
  intervals: { from: number; to: number; first: Revision; last: Revision }[];
  rows: { key: Raw; folder: boolean; puts: number[]; deletions: number[] }[];
  truncated: boolean;
}
export interface Deletion {
  author: string;
  id: Revision;
  time: number;
  before: Revision;
  keys: number;
  /** How many of them have not been created again. */
  missing: number;
  terminating: number;
  significant: boolean;
  /** The namespace or CRD itself was deleted. */
  whole: boolean;
  kind: string;
  name: Raw;
}
export interface PlanRow {
  name: Raw;
  /** For Kubernetes objects: their resource, and their namespace if they have one. */
  objects: { resource: string; namespace: Raw | null } | null;
  /** The action, or why it is left out. */
  what: string;
  count: number;
  names: Raw[];
  /** For each name, the selector that matches only its key. */
  selectors: Raw[];
  grantsAccess: boolean;
  excludedBy: Raw | null;
}
export interface Edit {
  key: Raw;
  selector: Raw;
  time: number;
  change: string;
  /** The time of its last change, if it had several. */
  again: number | null;
  authors: string[];
  chosen: boolean;
  excludedBy: Raw | null;
  diff: Diff;
}
export interface Plan {
  rows: PlanRow[];
  leftOut: PlanRow[];
  edits: Edit[];
  totalEdits: number;
  /** `partial`: some of its keys are outside the scope. */
  deletion: {
    id: Revision;
    time: number;
    partial: boolean;
    /** How many of the written keys the list of deletions does not count. */
    generated: number;
    whole: boolean;
    kind: string;
    name: Raw;
  } | null;
  /** The first keys that the plan overwrites, from their current values to the restored ones. */
  differences: { key: Raw; diff: Diff }[];
  at: Moment;
  counts: { count: number; what: string }[];
  steps: { key: Raw; action: "restore" | "revert" | "delete" }[];
  total: number;
  warnings: { text: string; count: number; keys: Raw[] }[];
  hash: string;
  command: string;
}
export interface Run {
  id: Revision;
  time: number;
  user: string;
  keys: number;
  done: number;
  command: string;
  resume: string | null;
}
export type Usage = Record<
  "keys" | "disk" | "live" | "superseded" | "history" | "log" | "quota" | "fullIn" | "damaged",
  number
> & { free: number | null };
/** A limit of 0 is none. */
export interface PrefixQuota {
  name: string;
  prefix: string;
  bytes: number;
  maxBytes: number;
  keys: number;
  maxKeys: number;
}
export interface MemberSpace {
  id: string;
  usage?: Usage;
  /** The prefixes that have filled the quota, with their bytes. */
  restricted?: [string, number][] | null;
  problem?: Problem;
}
export interface Base extends Moment {
  id: string;
  bytes: number;
  member: string;
  label: string;
  encrypted: boolean;
}
export interface Repository {
  url: string;
  newest: Base | null;
  archive: { revision: Revision; lag: number } | null;
  /** `took`: milliseconds. */
  drill: { time: number; took: number } | null;
  verified: number;
  running: boolean;
  sameDisk: boolean;
  unknown: boolean;
  practice: boolean;
  errors: string[];
  commands: Record<"list" | "now" | "verify" | "drill", string>;
}
export interface Backups {
  bases: Base[];
  total: number;
  runs: { first: Revision; last: Revision; from: number; to: number }[];
  timelines: {
    id: string;
    state: string;
    origin: string;
    parent: string;
    fork: Revision;
    began: number;
    lastWrite: number;
    revision: Revision;
    own: boolean;
  }[];
  damaged: string[];
}
export interface Permission {
  read: boolean;
  write: boolean;
  start: Raw;
  /** Exclusive; null: none. */
  end: Raw | null;
}
export interface Directory {
  enabled: boolean;
  users: { name: string; roles: string[] }[];
  roles: { name: string; permissions: Permission[] }[];
  own: boolean;
  truncated: boolean;
  commands: Record<"users" | "roles", string>;
}

interface Place {
  key: Raw;
  from?: Raw;
  revision?: Revision;
  since?: Revision;
  reveal?: boolean;
}
interface Write {
  key: Raw;
  value: Raw;
  revision: Revision;
  reveal?: boolean;
}
interface File {
  text: string;
  from: Raw;
  to: Raw;
  overwrite: boolean;
  hash?: string;
}
interface Period {
  prefix: Raw;
  from: number;
  to: number;
  intervals?: number;
}
interface Undo {
  kind: string;
  name: Raw;
  revision: Revision;
  exact: boolean;
  leased: boolean;
  include: Raw[];
  exclude: Raw[];
  period: [number, number] | null;
  hash?: string;
}
type None = Record<string, never>;

/** The arguments and the result of each call. */
export interface Calls {
  hello: [None, { needsPassword: boolean; loggedIn: boolean }];
  login: [{ code: string } | { user: string; password: string }, { token: string }];
  logout: [None, boolean];
  cluster: [None, Cluster];
  recent: [{ since: Record<string, number> }, Recent[]];
  doctor: [{ full: boolean }, { report: { status: Status; findings: Finding[] }; command: string }];
  children: [Place, Listing];
  key: [Place, { found: Stored | null; command: string }];
  versions: [Place, { versions: Version[]; older: boolean; authors: boolean; audit: string | null; command: string }];
  diff: [Place, Diff];
  export: [Place, { text: string; keys: number; omitted: number; command: string }];
  leases: [
    { skip: number },
    {
      leases: { id: string; ttl: number; granted: number; keys: Raw[]; count: number }[];
      locks: { name: Raw; queue: Raw[]; author: string | null }[];
      total: number;
      page: number;
      command: string;
    },
  ];
  "put-plan": [Write, Diff & { revision: Revision; conflict: boolean; invalidJson: string | null }];
  put: [Write, { revision: Revision }];
  "delete-plan": [{ key: Raw; prefix: boolean }, { keys: number; revision: Revision; command: string }];
  delete: [{ key: Raw; prefix: boolean; revision: Revision }, { keys: number }];
  "revoke-plan": [{ id: string }, { keys: Raw[]; count: number; command: string }];
  revoke: [{ id: string; count: number }, boolean];
  "import-plan": [File, Import];
  import: [File, Import];
  moment: [{ text: string; zone: string }, Moment];
  activity: [Period, Activity];
  deletions: [Period, { deletions: Deletion[]; total: number; routine: string | null; command: string }];
  "undo-plan": [Undo, Plan];
  undo: [Undo, { id: Revision; complete: boolean; text: string; notes: string[] }];
  "undo-runs": [None, Run[]];
  space: [None, { members: MemberSpace[]; command: string }];
  "space-groups": [
    { by: string; depth: number },
    {
      by: string;
      groups: {
        name: string;
        prefix: Raw;
        keys: number;
        bytes: number;
        superseded: number;
        rate: number | null;
        watchers: number;
      }[];
      quotas: PrefixQuota[] | null;
      uncounted: number;
      total: number;
      command: string;
    },
  ];
  backups: [None, { repositories: Repository[]; interval: number; schedule: string }];
  "backup-list": [{ repository: string }, Backups];
  "backup-verify": [{ repository: string }, { damaged: string[]; encrypted: boolean }];
  "backup-now": [{ repository: string; label: string }, Base];
  "backup-drill": [{ repository: string }, { revision: Revision; took: number }];
  shadow: [None, Shadow | null];
  access: [None, Directory];
}

export interface Shadow {
  first_time: number;
  last_time: number;
  rounds: number;
  hashes: number;
  keys: number;
  events: number;
  bytes: number;
  differences: {
    kind: string;
    endpoint: string;
    key: string | null;
    revision: Revision;
    time: number;
    etcd: string;
    shadow: string;
  }[];
  endpoints: { endpoint: string; version: string; memory_bytes: number; store_bytes: number; history_bytes: number }[];
  problems: string[];
  notes: string[];
}

/** The arguments and the item type of each streaming call. */
export interface Streams {
  search: [
    { prefix: Raw; text: Raw; values: boolean; from: Raw; revision: Revision; reveal: boolean },
    { matches: { child: Child; inValue: boolean }[]; examined: number; next: Raw; revision: Revision | null },
  ];
  changes: [{ prefix: Raw }, { changes: Change[]; busy: boolean }];
}
