//! Plans, controls and reports migrations.

use crate::api::services::Routes;
use ashlar_admin::Call;
use ashlar_api::ApiError;
use ashlar_api::migration::{self as api, MigrationRequest};

pub(super) fn add(routes: &mut Routes) {
    routes.add(
        &api::GET_MIGRATION,
        |services, _, _| async move { services.migrations.status().await },
    );
    routes.add(&api::PLAN_MIGRATION, |services, call, request| async move {
        audit_source(&call, &request);
        let mut plan = services.migrations.plan(&request).await?;
        if plan.minio {
            plan.findings.extend(super::minio::differences(&services.config.s3));
        }
        Ok(plan)
    });
    routes.add(&api::START_MIGRATION, |services, call, request| async move {
        audit_source(&call, &request);
        // Imported keys would outlast the session.
        if call.caller.is_key_session() {
            return Err(ApiError::denied(
                "temporary credentials without a role cannot start a migration; use the access key itself",
            ));
        }
        services.migrations.start(&request).await
    });
    routes.add(&api::SWITCH_MIGRATION, |services, _, _| async move {
        services.migrations.switch().await
    });
    routes.add(&api::FINISH_MIGRATION, |services, _, request| async move {
        services.migrations.finish(request.accept).await
    });
    routes.add(&api::CANCEL_MIGRATION, |services, _, request| async move {
        services.migrations.cancel(request.accept).await
    });
}

/// A URL with a password is refused later, and the password must not reach the audit log.
fn audit_source(call: &Call, request: &MigrationRequest) {
    call.set_resource(format_args!("{:.256}", request.url.rsplit('@').next().unwrap_or_default()));
}
