"""UpdateFeatures: accepts only the current level of each feature, because levels cannot be set by hand (KIP-584)."""

from sharding.access.interfaces import Operation

from ...wire.messages.update_features import (
    FeatureUpdateKey,
    UpdatableFeatureResult,
    UpdateFeaturesRequest,
    UpdateFeaturesResponse,
)
from ..authorization import check_cluster
from ..context import RequestContext
from ..error_map import EXPECTED_ERRORS, format_error
from ..errors import FeatureLevelError
from .api_versions import FEATURES

RESULTS_UNTIL = 1


def handle(request: UpdateFeaturesRequest, context: RequestContext) -> UpdateFeaturesResponse:
    """Validate the updates and change nothing. As in Kafka from version 2, one invalid update fails the request."""
    try:
        check_cluster(context, Operation.ALTER)
        for update in request.feature_updates:
            _validate_update(update)
    except EXPECTED_ERRORS as error:
        return UpdateFeaturesResponse(error_code=context.reject_change(error), error_message=format_error(error))
    results = [UpdatableFeatureResult(one.feature, 0, None) for one in request.feature_updates]
    return UpdateFeaturesResponse(error_message=None, results=results if context.version <= RESULTS_UNTIL else ())


def _validate_update(update: FeatureUpdateKey) -> None:
    """Raise FeatureLevelError unless the update names a known feature and its current level."""
    name, level = update.feature, FEATURES.get(update.feature)
    if level is None:
        raise FeatureLevelError(f"Unknown feature {name}. This cluster's features are: {', '.join(FEATURES)}.")
    if update.max_version_level != level:
        raise FeatureLevelError(f"Feature {name} is fixed at level {level}. It cannot be downgraded or upgraded.")
