//! Kinds of request, by the names that etcd's metrics have for them.

use dolmen_proto::etcdserverpb::InternalRaftRequest;

macro_rules! kinds {
    ($($field:ident => $kind:ident,)*) => {
        /// The kind of a request in the log.
        #[derive(Clone, Copy, Debug, PartialEq, Eq)]
        pub enum Op {
            $($kind,)*
            /// A write of the v2 API, which is skipped.
            V2Write,
            Unknown,
        }

        impl Op {
            /// All kinds, in the order of their discriminants.
            pub const ALL: &[Self] = &[$(Self::$kind,)* Self::V2Write, Self::Unknown];

            /// Classifies a request by the first field that is set; frequent kinds are checked first.
            pub(crate) fn of(request: &InternalRaftRequest) -> Self {
                $(if request.$field.is_some() {
                    return Self::$kind;
                })*
                Self::Unknown
            }

            /// The name that is used as a metric label.
            pub const fn name(self) -> &'static str {
                match self {
                    $(Self::$kind => stringify!($kind),)*
                    Self::V2Write => "V2Write",
                    Self::Unknown => "unknown",
                }
            }
        }
    };
}

kinds! {
    put => Put,
    delete_range => DeleteRange,
    txn => Txn,
    compaction => Compaction,
    lease_grant => LeaseGrant,
    lease_revoke => LeaseRevoke,
    lease_checkpoint => LeaseCheckpoint,
    range => Range,
    alarm => Alarm,
    purge => Purge,
    mirror => Mirror,
    cluster_version_set => ClusterVersionSet,
    cluster_member_attr_set => ClusterMemberAttrSet,
    downgrade_info_set => DowngradeInfoSet,
    downgrade_version_test => DowngradeVersionTest,
    authenticate => Authenticate,
    auth_enable => AuthEnable,
    auth_disable => AuthDisable,
    auth_status => AuthStatus,
    auth_user_add => AuthUserAdd,
    auth_user_delete => AuthUserDelete,
    auth_user_get => AuthUserGet,
    auth_user_list => AuthUserList,
    auth_user_change_password => AuthUserChangePassword,
    auth_user_grant_role => AuthUserGrantRole,
    auth_user_revoke_role => AuthUserRevokeRole,
    auth_role_add => AuthRoleAdd,
    auth_role_delete => AuthRoleDelete,
    auth_role_get => AuthRoleGet,
    auth_role_list => AuthRoleList,
    auth_role_grant_permission => AuthRoleGrantPermission,
    auth_role_revoke_permission => AuthRoleRevokePermission,
}
